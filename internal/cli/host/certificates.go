package host

import (
	"net"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/internal/config"
	"matriarch/internal/security/certificates"
	"matriarch/internal/view"
	"matriarch/transport"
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

// listCertificateWarnings warns if a node that has joined will not present the certificate that clients expect.
func listCertificateWarnings(cfg config.Config, res transport.JoinResponse) (warnings []string) {
	own := cfg.Certificates
	if own.CertFile == "" && len(res.OperatorCertificates) > 0 {
		warnings = append(warnings, view.DescribeMissingCertificate(cfg.Node.Name, res.OperatorCertificates)+
			"; set certificates.cert_file and key_file in the configuration file")
	}
	host, _, _ := net.SplitHostPort(cfg.PostgreSQL.Advertise)
	files := certificates.OperatorFiles{CertFile: own.CertFile, KeyFile: own.KeyFile, CAFile: own.CAFile}
	for _, err := range files.Check(res.CAPEM, host, res.VerifiesCertificates, time.Now()) {
		warnings = append(warnings, "PostgreSQL will not use "+err.Error())
	}
	return warnings
}
