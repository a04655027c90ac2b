package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// repositoryAddr is the address on the bridge at which the hosts find the packages of Citus.
const repositoryAddr = "10.77.0.254:8080"

// citusRoot is the directory below which the test machine has Citus or the stand-in, in Debian's layout. It is empty
// for the system's own installation.
var citusRoot = strings.TrimSuffix(os.Getenv("MATRIARCH_PG_BIN"), "/usr/lib/postgresql/15/bin")

// upgradeCitus runs the playbook that replaces the package of Citus 13.2 with that of 14.0. Every server must then have
// the new extension, and a second run must change nothing. The hosts have only Citus 14.0 afterwards, so no later step
// may add a node.
func (s *session) upgradeCitus(ctx context.Context) (string, error) {
	if !s.citus {
		return "", errors.New("the test machine has no Citus for PostgreSQL 15")
	}
	dir := filepath.Join(s.dir, "repository")
	if err := sh("test/rollout/citus-repository.sh %s %s/", dir, citusRoot); err != nil {
		return "", err
	}
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", repositoryAddr)
	if err != nil {
		return "", err
	}
	server := &http.Server{Handler: http.FileServer(http.Dir(dir)), ReadHeaderTimeout: time.Minute}
	defer server.Close()
	go func() { _ = server.Serve(l) }()

	// The hosts have received Citus as plain files, and cannot reach Debian's mirror.
	const installOld = `rm -f /etc/apt/sources.list &&
/usr/lib/apt/apt-helper download-file http://%s/citus-13.2.deb /tmp/citus.deb && dpkg -i /tmp/citus.deb`
	if err := inParallel(s.nodes, func(h *host) error {
		_, err := h.ssh(ctx, fmt.Sprintf(installOld, repositoryAddr))
		return err
	}); err != nil {
		return "", err
	}
	variables := fmt.Sprintf("matriarch_citus_source=citus matriarch_citus_version=14.0 "+
		"matriarch_citus_apt_url=http://%s matriarch_citus_apt_key=http://%[1]s/key.asc", repositoryAddr)
	run := func() (recap, error) { return s.runPlaybookOK(ctx, s.inv, "upgrade-citus", "-e", variables) }
	_, _, summary, err := s.measureWrites(ctx, func() error { _, err := run(); return err })
	if err != nil {
		return summary, err
	}
	if err := inParallel(s.nodes, func(h *host) error { return h.checkCitusUpgraded(ctx) }); err != nil {
		return summary, err
	}
	return summary, s.expectUndisturbed(ctx, func() error {
		_, err := expectUnchanged(run())
		return err
	})
}

// checkCitusUpgraded returns an error unless the host's server has the library and the extension of Citus 14.0.
func (h *host) checkCitusUpgraded(ctx context.Context) error {
	if h.arbiter {
		return nil
	}
	const want = "14.0-1|t"
	got, err := h.ssh(ctx, `cd /tmp; runuser -u postgres -- psql -At -d app -c "SELECT extversion,
current_setting('citus.version') LIKE '14.0%' FROM pg_extension WHERE extname = 'citus'"`)
	if err == nil && got != want {
		err = fmt.Errorf("%s: the check of the extension and the library returns %q, want %q", h.name, got, want)
	}
	return err
}
