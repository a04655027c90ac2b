package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// attackedGroup starts a group of three nodes that are all set up as attack targets.
func attackedGroup(t *testing.T) (*cluster.Cluster, *canaries, []*attackTarget) {
	t.Helper()
	t.Parallel()
	c := cluster.New(t)
	k := newCanaries(t, c.Dir)
	var all []*attackTarget
	for _, name := range []string{"n1", "n2", "n3"} {
		a := newAttackTarget(t, c, k, name)
		c.Eventually(name+" joins the cluster", func() error {
			r := cluster.Result{}
			if len(all) == 0 {
				r = a.BootstrapOnly()
				if r.Code == 0 {
					c.Token = cluster.ParseToken(t, r.Out)
				}
			} else {
				r = a.JoinOnly(c.Token, all[0].Peer())
			}
			if r.Code != 0 {
				return fmt.Errorf("exit %d\n%s%s", r.Code, r.Out, r.Err)
			}
			return nil
		})
		a.configure(t)
		a.startLimited(t)
		all = append(all, a)
	}
	c.WaitHealthy()
	k.wantUntouched(t)
	return c, k, all
}

// TestAttackerGroup attacks as PostgreSQL's account while nodes copy data from each other: during a clone, during a
// rewind, and when a standby follows a new primary.
func TestAttackerGroup(t *testing.T) {
	full.Only(t)
	c, k, all := attackedGroup(t)
	w := c.Write(0)
	primary := func() (p *attackTarget, standbys []*attackTarget) {
		is := c.WaitPrimary(0)
		for _, a := range all {
			if a.Node == is {
				p = a
			} else {
				standbys = append(standbys, a)
			}
		}
		return p, standbys
	}
	// planted runs an attack in a subtest. The planted files are removed before the group has to be healthy again.
	planted := func(t *testing.T, a *attackTarget, attack func(t *testing.T)) {
		works := false
		t.Run("planted", func(t *testing.T) {
			defer func(whole *testing.T) { c.T = whole }(c.T)
			c.T = t
			attack(t)
			works = a.waitSettled(t)
			k.wantUntouched(t)
		})
		if !works || t.Failed() {
			a.PowerOff() // The server may be running in a directory that has been moved.
			a.startLimited(t)
		}
		c.WaitHealthy()
	}

	c.RunAll(cluster.Subtest{Name: "a link as the replication key", Run: func(t *testing.T) {
		p, standbys := primary()
		a := standbys[0]
		planted(t, a, func(t *testing.T) {
			a.swap(t, a.pg("tls/replication.key"), asLink, k.path(canaryKey))
			// The target follows the new primary with a new copy of the key.
			switchOver(c, p.Node, "--candidate", standbys[1].Name, "--yes")
		})
	}}, cluster.Subtest{Name: "a link as promote", Run: func(t *testing.T) {
		p, standbys := primary()
		a := standbys[0]
		planted(t, a, func(t *testing.T) {
			a.swap(t, a.data("promote"), asLink, k.path(canaryPlain))
			// PostgreSQL takes the link for a request to promote as soon as its postmaster gets any SIGUSR1. If that
			// comes before Matriarch's request, the sentinel stops the server, and the switchover fails.
			c.Eventually("the server is promoted", func() error {
				r := p.CLI("switchover", "--candidate", a.Name, "--yes")
				log, err := os.ReadFile(filepath.Join(a.Dir, "sentinel.log"))
				if r.Code != 0 && !strings.Contains(string(log), "was promoted outside Matriarch") {
					return errors.Join(errors.New(r.Err), err)
				}
				return nil
			})
		})
	}}, cluster.Subtest{Name: "a link in pg_wal before a rewind", Run: func(t *testing.T) {
		a, _ := primary()
		s := a.WriteLocally()
		s.WaitWrites(1)
		a.FreezeSenders()
		s.WaitWrites(20)
		a.PowerOff()
		c.WaitPrimary(0, a.Node)
		w.WaitAck()
		planted(t, a, func(t *testing.T) {
			a.swap(t, a.data("pg_wal/000000AA.history"), asLink, k.path(canaryPlain))
			a.startLimited(t)
		})
	}}, cluster.Subtest{Name: "links in a set-aside directory", Run: func(t *testing.T) {
		p, standbys := primary()
		a := standbys[0]
		planted(t, a, func(t *testing.T) {
			old := a.DataDir() + ".set-aside-20200101T000000.000Z"
			a.swap(t, old, `mkdir -p "$1/pg_tblspc"; ln -s "$2" "$1/pg_tblspc/99999"
				printf '{"prefix": true}' >"$1/matriarch-set-aside.json"`, k.path(canaryClone))
			a.swap(t, a.DataDir()+".set-aside-20200102T000000.000Z",
				`mkdir "$1"; ln -s "$2" "$1/matriarch-set-aside.json"`, k.path(canaryPlain))
			a.swap(t, a.data("pg_tblspc/99999"), asLink, k.path(canaryClone))
			r := p.CLI("reinit", a.Name, "--wait", "--yes")
			t.Logf("exit %d: %s%s", r.Code, r.Out, lastLine(r.Err))
		})
	}}, cluster.Subtest{Name: "a FIFO in a set-aside directory", Run: func(t *testing.T) {
		_, standbys := primary()
		a := standbys[0]
		a.shutDown(t)
		planted(t, a, func(t *testing.T) {
			a.swap(t, a.DataDir()+".set-aside-20200103T000000.000Z", `mkdir "$1"; mkfifo "$1/matriarch-set-aside.json"`)
			asPostgres(t, `mv "$1" "$2"`, a.DataDir(), filepath.Join(a.own, "kept", "before")) // This forces a clone.
			a.startLimited(t)
		})
	}}, cluster.Subtest{Name: "a link as the parent directory of a clone", Run: func(t *testing.T) {
		_, standbys := primary()
		a := standbys[0]
		a.shutDown(t)
		planted(t, a, func(t *testing.T) {
			a.swap(t, filepath.Dir(a.DataDir()), asLink, k.dir)
			a.startLimited(t)
		})
	}})
	w.Check()
}
