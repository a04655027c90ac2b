package host

import (
	"github.com/urfave/cli/v2"

	"matriarch/internal/config"
)

// certificateFlags returns the flags that store the paths of the operator's certificate files in cfg.
func certificateFlags(cfg *config.Config) []cli.Flag {
	own := &cfg.Certificates
	return []cli.Flag{
		&cli.StringFlag{
			Name: "cert-file", Usage: "`FILE` with your own certificate for PostgreSQL", Destination: &own.CertFile,
		},
		&cli.StringFlag{Name: "key-file", Usage: "`FILE` with the key of that certificate", Destination: &own.KeyFile},
		&cli.StringFlag{Name: "ca-file", Usage: "`FILE` with your own CA certificates", Destination: &own.CAFile},
	}
}
