package backup_test

import (
	"testing"

	"matriarch/internal/cli"
	"matriarch/internal/cli/clitest"
)

func TestMain(m *testing.M) {
	clitest.Setup(cli.Run)
	m.Run()
}
