package host

import (
	"fmt"
	"net"

	"github.com/urfave/cli/v2"

	"matriarch/internal/config"
	"matriarch/internal/enroll"
)

// readProxyDefaults returns the defaults that the flags leave open, and resolves "--proxy-primary off" in cfg.
func readProxyDefaults(c *cli.Context, cfg *config.Config) (d enroll.ProxyDefaults) {
	if cfg.Proxy.Primary.Listen == "off" {
		cfg.Proxy.Primary.Listen = ""
		return d
	}
	if c.Bool("adopt") || c.Bool("arbiter") {
		return d
	}
	d.MovesSessions = !c.IsSet("proxy-mode")
	host, _, err := net.SplitHostPort(cfg.PostgreSQL.Listen) // The host's checks report an invalid address.
	if err == nil && !c.IsSet("proxy-primary") && !c.IsSet("proxy-coordinator") {
		d.Listen = net.JoinHostPort(host, enroll.DefaultProxyPort)
	}
	return d
}

// describeProxyPort returns the line with which bootstrap and join name the proxy's port, if there is one.
func describeProxyPort(p config.Proxy) string {
	if p.Primary.Listen == "" {
		return ""
	}
	return fmt.Sprintf("proxy          %s\n", p.Primary.Listen)
}
