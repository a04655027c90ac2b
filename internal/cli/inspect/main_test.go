package inspect_test

import (
	"testing"

	"matriarch/internal/cli"
	"matriarch/internal/cli/inspect"
	"matriarch/test/harness/clitest"
)

func TestMain(m *testing.M) {
	clitest.Setup(cli.Run)
	inspect.RunWatchIfChild()
	m.Run()
}
