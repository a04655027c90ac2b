package inspect_test

import (
	"testing"

	"matriarch/internal/cli"
	"matriarch/internal/cli/clitest"
	"matriarch/internal/cli/inspect"
)

func TestMain(m *testing.M) {
	clitest.Setup(cli.Run)
	inspect.RunWatchIfChild()
	m.Run()
}
