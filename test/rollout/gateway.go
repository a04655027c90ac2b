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

const (
	gatewayCAFile = "/etc/matriarch-gateway-ca.crt"
	// gatewayPsql connects without TLS, as Node.js does by default.
	gatewayPsql = "psql 'host=localhost port=7433 dbname=app sslmode=disable user=rollout password=" + password + "'"
	// gatewayInsert uses a negative number, so that no writer uses it.
	gatewayInsert      = "INSERT INTO rollout (n) VALUES (-txid_current())"
	gatewayWriteScript = "timeout 60 " + gatewayPsql + " -c '" + gatewayInsert + "'"
)

// checkGateway checks the account and the arguments of the gateway on the first host, and that a client commits through
// it.
func (s *session) checkGateway(ctx context.Context) (string, error) {
	words := []string{"/usr/bin/matriarch", "gateway", "--ca", gatewayCAFile, "--port", "7433:6433"}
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

// convertGateway checks that a gateway without --ca stays as it is, until the operator sets the variable.
func (s *session) convertGateway(ctx context.Context) (string, error) {
	if _, err := s.nodes[0].ssh(ctx, "sed -i 's|--ca "+gatewayCAFile+" ||' /etc/default/matriarch-gateway"+
		" && rm "+gatewayCAFile+" && systemctl restart matriarch-gateway"); err != nil {
		return "", err
	}
	if _, err := expectUnchanged(s.runPlaybookOK(ctx, s.inv, "gateways")); err != nil {
		return "", err
	}
	if _, err := s.runPlaybookOK(ctx, s.inv, "gateways", "-e", "matriarch_gateway_verifies=true"); err != nil {
		return "", err
	}
	_, err := s.checkGateway(ctx)
	return "unchanged at first, then converted", err
}

// rebootBehindGateway makes the second host the primary and reboots it, while one session writes through the gateway.
// psql ends at the first error, and does not connect again.
func (s *session) rebootBehindGateway(ctx context.Context) (string, error) {
	client, rebooted := s.nodes[0], s.nodes[1]
	p, err := s.primary(ctx, client, 0)
	if err == nil && p != rebooted {
		_, err = client.ssh(ctx, "matriarch switchover --group 0 --yes --candidate "+rebooted.name)
	}
	if err := errors.Join(err, s.waitHealthy(ctx, client)); err != nil {
		return "", err
	}
	if _, err := client.ssh(ctx, "echo '"+gatewayInsert+` \watch 0.05' >/run/client.sql && `+
		"systemd-run --unit client -p StandardOutput=file:/run/client.out "+gatewayPsql+" -f /run/client.sql",
	); err != nil {
		return "", err
	}
	const awaitWriteScript = `before=$(stat -c %s /run/client.out)
while [ "$(stat -c %s /run/client.out)" = "$before" ]; do
  systemctl is-active -q client || { tail -n 5 /run/client.out >&2; exit 1; }
  sleep 0.1
done
systemctl is-active -q client`
	if _, err := client.ssh(ctx, awaitWriteScript); err != nil {
		return "", err
	}
	summary, err := s.reboot(ctx)
	_, clientErr := client.ssh(ctx, awaitWriteScript+" && systemctl stop client")
	return "no error through the gateway; without it: " + summary, errors.Join(err, clientErr)
}
