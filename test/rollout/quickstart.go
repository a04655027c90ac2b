package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"runtime"
	"strings"
)

var (
	// readmeCommand matches a line of the README's quick start, and captures its host and its command.
	readmeCommand = regexp.MustCompile(`(?m)^(all|db\d)# (.*)$`)
	joinToken     = regexp.MustCompile(`mt1\.\S+`)
)

// quickStart runs the README's commands for three hosts, with the package that `make packages` has built. It replaces
// only the address and the token, and waits until `status` is healthy, as a reader would.
func (s *session) quickStart(ctx context.Context) (string, error) {
	hosts := []*host{s.addHost("db1", "bookworm", 0), s.addHost("db2", "bookworm", 0), s.addHost("db3", "bookworm", 0)}
	readme, err := os.ReadFile("README.md")
	err = errors.Join(err, inParallel(hosts, func(h *host) error {
		return errors.Join(h.provision(), sh("cp dist/*_%s.deb %s/up/root", runtime.GOARCH, h.dir()), h.boot(ctx))
	}))
	if err != nil {
		return "", err
	}
	hostsOfPrompt := map[string][]*host{"all": hosts, "db1": hosts[:1], "db2": hosts[1:]}
	var token string
	for _, line := range readmeCommand.FindAllStringSubmatch(string(readme), -1) {
		for _, h := range hostsOfPrompt[line[1]] {
			command := strings.NewReplacer("10.0.0.11", hosts[0].ip(), "mt1....", token, "db2", h.name).Replace(line[2])
			out, err := h.ssh(ctx, command)
			if err == nil && strings.HasPrefix(command, "matriarch status") {
				err = s.waitForStandbys(ctx, h, "quorum,quorum")
			}
			if err != nil {
				return "", err
			}
			if token == "" {
				token = joinToken.FindString(out)
			}
		}
	}
	_, err = hosts[2].ssh(ctx, `psql "$(matriarch dsn) user=shop password=a-long-one" -c 'CREATE TABLE orders ()'`)
	return "a primary, two standbys, and an application's table", err
}

// waitForStandbys waits until the cluster is healthy, and its standbys have the given list of sync_state values.
func (s *session) waitForStandbys(ctx context.Context, h *host, states string) error {
	const query = "SELECT string_agg(sync_state, ',') FROM pg_stat_replication WHERE state = 'streaming'"
	script := fmt.Sprintf("until matriarch psql -- -Atc %q | grep -qx %s; do sleep 1; done", query, states)
	_, err := h.ssh(ctx, script)
	return errors.Join(err, s.waitHealthy(ctx, h))
}
