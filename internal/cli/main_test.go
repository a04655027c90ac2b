package cli

import (
	"context"
	"os"
	"testing"

	"matriarch/internal/cli/clitest"
	"matriarch/internal/cli/cmdutil"
)

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		os.Exit(Run(context.Background(), cmdutil.NewFactory(os.Stdin, os.Stdout, os.Stderr), os.Args))
	}
	clitest.Setup(Run)
	m.Run()
}
