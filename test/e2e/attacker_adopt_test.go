package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager/host"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgtest"
)

// TestAttackerBeforeBootstrap checks that PostgreSQL's account cannot gain root's rights by preparing the files that
// root is about to bootstrap a node from.
func TestAttackerBeforeBootstrap(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	k := newCanaries(t, c.Dir)
	for i, x := range []struct{ name, conf string }{
		{"a server whose hba_file is root's", fmt.Sprintf("hba_file = '%s'", k.path(canaryPlain))},
		{
			"a server whose key is root's",
			fmt.Sprintf("ssl = on\nssl_key_file = '%s'\nssl_cert_file = '%[2]s'\nssl_ca_file = '%[2]s'",
				k.path(canaryKey), k.path(canaryCert)),
		},
		{"a server whose config_file is root's", ""},
	} {
		c.Run(x.name, func(t *testing.T) {
			a := newAttackTarget(t, c, k, fmt.Sprintf("adopted%d", i))
			initDB(t, a.Node)
			asPostgres(t, `printf '%s\n' "$2" >>"$1"`, a.data("postgresql.conf"), x.conf)
			if x.conf == "" {
				asPostgres(t, `rm "$1/postgresql.conf"
					printf 'postgres "-D" "%s" "-c" "config_file=%s"\n' "$1" "$2" >"$1/postmaster.opts"`,
					a.DataDir(), k.path(canaryPlain))
			}
			r := a.BootstrapOnly("--adopt")
			t.Logf("exit %d: %s", r.Code, lastLine(r.Err))
			if r.Code == 0 {
				a.startLimited(t)
				a.waitSettled(t)
				a.shutDown(t)
			}
			k.wantUntouched(t)
		})
	}

	c.Run("programs that are not root's", func(t *testing.T) {
		a := newAttackTarget(t, c, k, "programs")
		tools, err := host.FindTools(pgtest.Bin())
		require.NoError(t, err)
		bin := filepath.Join(a.own, "bin")
		asPostgres(t, `mkdir "$1"; ln -s "$2"/* "$1"; rm "$1/postgres"
			printf '#!/bin/sh\nid -u >>"%s/ran"\nexec "%s/postgres" "$@"\n' "$3" "$2" >"$1/postgres"
			chmod 755 "$1/postgres"; : >"$3/ran"`, bin, tools.Dir, a.own)
		r := a.BootstrapOnly("--pg-bin", bin)
		t.Logf("exit %d: %s", r.Code, lastLine(r.Err))
		if n := strings.Count("\n"+readTextFile(t, filepath.Join(a.own, "ran")), "\n0\n"); n > 0 {
			t.Errorf("root ran the attacker's program %d times", n)
		}
	})
}
