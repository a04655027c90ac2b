package cli

import (
	"testing"

	"matriarch/internal/cli/clitest"
)

func TestMain(m *testing.M) {
	clitest.Setup(Run)
	m.Run()
}
