package host

import (
	"errors"
	"fmt"
	"net"
	"syscall"

	"github.com/urfave/cli/v2"

	"matriarch/internal/config"
)

// defaultProxyPort leaves 6432 to PgBouncer.
const defaultProxyPort = "6433"

// proxyDefaults holds the proxy settings of a new cluster that no flag has overridden. The zero value changes nothing.
// An adopted node does not get these settings, because a proxy changes which clients its pg_hba.conf admits.
type proxyDefaults struct {
	listen        string
	movesSessions bool
}

// readProxyDefaults returns the defaults that the flags leave open, and resolves "--proxy-primary off" in cfg.
func readProxyDefaults(c *cli.Context, cfg *config.Config) (d proxyDefaults) {
	if cfg.Proxy.Primary.Listen == "off" {
		cfg.Proxy.Primary.Listen = ""
		return d
	}
	if c.Bool("adopt") || c.Bool("arbiter") {
		return d
	}
	d.movesSessions = !c.IsSet("proxy-mode")
	host, _, err := net.SplitHostPort(cfg.PostgreSQL.Listen) // checkHost reports an invalid address.
	if err == nil && !c.IsSet("proxy-primary") && !c.IsSet("proxy-coordinator") {
		d.listen = net.JoinHostPort(host, defaultProxyPort)
	}
	return d
}

func (d proxyDefaults) applyTo(p *config.Proxy) {
	if d.listen != "" {
		p.Primary.Listen = d.listen
	}
	if d.movesSessions {
		p.Mode = "move"
	}
}

// isPortTaken reports whether another program, or another listener in cfg, uses the default port.
func (d proxyDefaults) isPortTaken(cfg config.Config) bool {
	if d.listen == "" {
		return false
	}
	for _, address := range []string{
		cfg.Listen, cfg.API.Listen, cfg.PostgreSQL.Listen, cfg.Proxy.Worker.Listen, cfg.Proxy.Standby.Listen,
	} {
		if _, port, _ := net.SplitHostPort(address); port == defaultProxyPort {
			return true
		}
	}
	l, err := net.Listen("tcp", d.listen) //nolint:noctx // only tests whether the port is free
	if err == nil {
		_ = l.Close()
	}
	return errors.Is(err, syscall.EADDRINUSE)
}

// describeProxyPort returns the line with which bootstrap and join name the proxy's port, if there is one.
func describeProxyPort(p config.Proxy) string {
	if p.Primary.Listen == "" {
		return ""
	}
	return fmt.Sprintf("proxy          %s\n", p.Primary.Listen)
}
