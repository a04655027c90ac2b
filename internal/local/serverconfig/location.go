package serverconfig

import (
	"context"
	"net"
	"strconv"
	"time"

	"matriarch/internal/config"
	"matriarch/pgmanager/fence"
	"matriarch/pgmanager/host"
)

// WithRunningLocation returns cfg with the data directory, port and socket directory of the server that is still
// running under the sentinel. After a change of those settings, the agent would not find that server otherwise.
func WithRunningLocation(ctx context.Context, cfg config.Config) config.Config {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	st, err := fence.Peek(ctx, cfg.Sentinel.Socket)
	if err != nil || st.Postmaster == 0 || st.Adopted { // The location of an adopted server is read from its files.
		return cfg
	}
	location, err := host.ReadLocation(runDir(cfg))
	if err != nil {
		return cfg
	}
	return withLocation(cfg, location)
}

// withLocation returns the configuration with the directories and the address of a running server.
func withLocation(cfg config.Config, at host.Location) config.Config {
	cfg.PostgreSQL.DataDir, cfg.PostgreSQL.SocketDir = at.DataDir, at.SocketDir
	host, port, err := net.SplitHostPort(cfg.PostgreSQL.Listen)
	if err != nil {
		return cfg
	}
	if at.ListenAddresses != listenAddresses(host) {
		host = at.ListenAddresses
	}
	if to, advertised, err := net.SplitHostPort(cfg.PostgreSQL.Advertise); err == nil && advertised == port {
		cfg.PostgreSQL.Advertise = net.JoinHostPort(to, strconv.Itoa(at.Port))
	}
	cfg.PostgreSQL.Listen = net.JoinHostPort(host, strconv.Itoa(at.Port))
	return cfg
}
