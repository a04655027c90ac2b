package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
)

// inventoryGateway is the format string of an inventory's application host. That host is also a node, whose proxy has
// port 6433.
const inventoryGateway = `matriarch_gateways:
  hosts:
    %s:
      matriarch_gateway_ports: ["7433:6433"]
`

const gatewayProcess = "/proc/$(systemctl show -p MainPID --value matriarch-gateway)"

// gatewayWriteScript commits a row through the gateway. The number is negative, so that no writer uses it.
const gatewayWriteScript = "timeout 60 psql 'host=localhost port=7433 dbname=app user=rollout password=" + password +
	"' -c 'INSERT INTO rollout (n) VALUES (-txid_current())'"

// checkGateway checks the account and the arguments of the gateway on the first host, and that a client commits through
// it.
func (s *session) checkGateway(ctx context.Context) (string, error) {
	words := []string{"/usr/bin/matriarch", "gateway", "--port", "7433:6433"}
	for _, h := range s.nodes[:3] { // These are the coordinators at the time of site.yml.
		if !h.arbiter {
			words = append(words, h.ip())
		}
	}
	want := strings.Join(words, " ")
	h := s.nodes[0]
	got, err := h.ssh(ctx, "xargs -0 <"+gatewayProcess+"/cmdline")
	if err == nil && got != want {
		err = fmt.Errorf("the gateway runs as %q, want %q", got, want)
	}
	_, rootErr := h.ssh(ctx, "test $(stat -c %u "+gatewayProcess+") -gt 0")
	_, writeErr := h.ssh(ctx, gatewayWriteScript)
	return "a client commits through localhost", errors.Join(err, rootErr, writeErr)
}

// checkGatewayNotRestarted returns an error unless the gateway still runs the version that site.yml installed.
func (s *session) checkGatewayNotRestarted(ctx context.Context) error {
	_, err := s.nodes[0].ssh(ctx, gatewayProcess+"/exe version | grep -F "+oldVersion)
	return err
}
