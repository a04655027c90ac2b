package inspect

import (
	"fmt"
	"runtime"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/util/tty"
	"matriarch/internal/util/version"
)

func versionCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "version", Usage: "print the version of this binary",
		Description: "Prints the version and the newest protocol version that it supports.\nExample:\n" +
			"   matriarch version --output json",
		Action: f.Action(showVersion),
	}
}

func showVersion(_ *cli.Context, f *cmdutil.Factory) error {
	v := struct {
		Version  string `json:"version"`
		Protocol int    `json:"protocol"`
		Go       string `json:"go"`
		Platform string `json:"platform"`
	}{version.Number, fsm.Protocol, runtime.Version(), runtime.GOOS + "/" + runtime.GOARCH}
	return f.Print(v, func(w tty.Stream) {
		fmt.Fprintf(w, "matriarch %s (protocol %d, %s, %s)\n", v.Version, v.Protocol, v.Go, v.Platform)
	})
}
