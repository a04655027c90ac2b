package enroll

import (
	"errors"
	"net"
	"syscall"

	"matriarch/internal/config"
)

// DefaultProxyPort leaves 6432 to PgBouncer.
const DefaultProxyPort = "6433"

// ProxyDefaults holds the proxy settings of a new cluster that no flag has overridden. The zero value changes nothing.
// An adopted node does not get these settings, because a proxy changes which clients its pg_hba.conf admits.
type ProxyDefaults struct {
	Listen        string
	MovesSessions bool
}

// ApplyTo copies the defaults into p.
func (d ProxyDefaults) ApplyTo(p *config.Proxy) {
	if d.Listen != "" {
		p.Primary.Listen = d.Listen
	}
	if d.MovesSessions {
		p.Mode = "move"
	}
}

// isPortTaken reports whether another program, or another listener in cfg, uses the default port.
func (d ProxyDefaults) isPortTaken(cfg config.Config) bool {
	if d.Listen == "" {
		return false
	}
	for _, address := range []string{
		cfg.Listen, cfg.API.Listen, cfg.PostgreSQL.Listen, cfg.Proxy.Worker.Listen, cfg.Proxy.Standby.Listen,
	} {
		if _, port, _ := net.SplitHostPort(address); port == DefaultProxyPort {
			return true
		}
	}
	l, err := net.Listen("tcp", d.Listen) //nolint:noctx // only tests whether the port is free
	if err == nil {
		_ = l.Close()
	}
	return errors.Is(err, syscall.EADDRINUSE)
}
