package proxy_test

import (
	"context"
	"log/slog"

	"matriarch/internal/proxy"
	"matriarch/internal/proxy/gateway"
)

// The package gateway imports this one, so only an external test can give the others a real gateway.
func init() {
	proxy.RunGateway = func(ctx context.Context, listen string, port uint16, cas []string, log *slog.Logger) error {
		return gateway.Run(ctx, gateway.Config{
			Hosts: []string{"127.0.0.1", "127.0.0.2"}, Ports: []gateway.Port{{Local: port, Remote: port}},
			Listen: []string{listen}, CAs: cas, Log: log,
		})
	}
}
