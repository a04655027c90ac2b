package config_test

import (
	"testing"

	"matriarch/internal/cli"
	"matriarch/test/harness/clitest"
)

func TestMain(m *testing.M) {
	clitest.Setup(cli.Run)
	m.Run()
}
