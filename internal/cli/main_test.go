package cli

import (
	"context"
	"os"
	"testing"

	"matriarch/internal/cli/cmdutil"
	"matriarch/test/harness/clitest"
)

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		os.Exit(Run(context.Background(), cmdutil.NewFactory(os.Stdin, os.Stdout, os.Stderr), os.Args))
	}
	clitest.Setup(Run)
	m.Run()
}
