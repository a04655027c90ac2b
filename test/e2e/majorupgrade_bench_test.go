//go:build bench

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/test/harness/cluster"
)

// bareUpgrade stops a server, upgrades it and starts it again, as the manuals of PostgreSQL and Citus describe.
const bareUpgrade = `
[ -z "$CITUS" ] || $OLD/psql -qXd app -c 'SELECT citus_prepare_pg_upgrade()'
$OLD/pg_ctl -D old stop
$NEW/pg_upgrade --link --jobs $JOBS -b $OLD -B $NEW -d old -D new
$NEW/pg_ctl -D new -l log start
[ -z "$CITUS" ] || $NEW/psql -qXd app -c 'SELECT citus_finish_pg_upgrade()'`

// bareSetup starts a copy of a primary without Matriarch, and runs initdb for the new version.
const bareSetup = `
$NEW/initdb -D new --data-checksums --locale C.UTF-8
rm -rf old/postmaster.pid old/standby.signal old/pg_replslot/*
for dir in old new; do
	echo 'local all all trust' >$dir/pg_hba.conf
	printf '%s\n' "listen_addresses=''" "unix_socket_directories='$PWD'" "shared_preload_libraries='$CITUS'" \
		max_prepared_transactions=400 >$dir/postgresql.conf
done
$OLD/pg_ctl -D old -l log start
$OLD/psql -qXd app -c CHECKPOINT`

// TestMajorUpgradeOutage compares the longest write gap of an upgrade with a bare upgrade of the same data:
//
//	go test -tags bench -parallel 1 -v -run TestMajorUpgradeOutage ./test/e2e
func TestMajorUpgradeOutage(t *testing.T) {
	for _, tc := range []struct{ groups, megabytes, shards int }{{1, 1, 0}, {1, 1000, 0}, {3, 1, 0}, {3, 1, 10000}} {
		t.Run(fmt.Sprintf("%d groups %d MB %d shards", tc.groups, tc.megabytes, tc.shards), func(t *testing.T) {
			l, citus := newUpgradeLab(t), "citus"
			if tc.groups == 1 {
				l.Flags, citus = append(l.Flags, "--no-citus"), ""
			}
			p := l.Bootstrap("n1", longLease)
			l.Join(0, "n2", "n3")
			for g := 1; g < tc.groups; g++ {
				l.Join(g, fmt.Sprint("a", g), fmt.Sprint("b", g))
			}
			l.WaitHealthy()
			p.Exec("app", "CREATE TABLE bulk (n int, filler text)")
			if citus != "" {
				waitMetadataInSync(l.Cluster, p)
				p.Exec("app", "SELECT create_distributed_table('bulk', 'n')")
			}
			for i := range tc.shards / 250 {
				p.Exec("app", fmt.Sprintf("CREATE TABLE t%d (n int)", i),
					fmt.Sprintf("SELECT create_distributed_table('t%d', 'n', shard_count => 250)", i))
			}
			for range tc.megabytes {
				p.Exec("app", "INSERT INTO bulk SELECT n, repeat('x', 970) FROM generate_series(1, 1024) n")
			}
			bare := l.measureBareUpgrade(tc.groups, citus)
			l.WaitHealthy()
			var writers []*cluster.Writer
			for g := range tc.groups {
				writers = append(writers, l.Write(g))
				writers[g].WaitAck()
			}
			began := time.Now()
			l.upgrade()
			var outage time.Duration
			for _, w := range writers {
				w.WaitAck()
				gap, _ := w.Gap(began)
				outage = max(outage, gap)
			}
			t.Logf("outage %.1f s, bare %.1f s, ratio %.2f", outage.Seconds(), bare.Seconds(),
				outage.Seconds()/bare.Seconds())
			for _, h := range l.State().History[0] {
				if h.At.After(began) && (h.Kind == fsm.EventUpgrade || h.Kind.ChangesPrimary()) {
					t.Logf("%6.2f s: %s %s", h.At.Sub(began).Seconds(), h.Kind, h.Subject)
				}
			}
		})
	}
}

// measureBareUpgrade upgrades copies of all primaries side by side, and returns the time that this takes.
func (l *upgradeLab) measureBareUpgrade(groups int, citus string) time.Duration {
	var dirs []string
	runEverywhere := func(script string) {
		var all sync.WaitGroup
		for _, dir := range dirs {
			cmd := exec.Command("sh", "-ec", script)
			cmd.Dir, cmd.SysProcAttr = dir, cluster.AsPostgres(l.T)
			cmd.Env = append(os.Environ(), "OLD="+l.old.Dir, "NEW="+l.next.Dir, "CITUS="+citus, "PGHOST="+dir,
				fmt.Sprint("JOBS=", runtime.NumCPU()))
			all.Go(func() {
				if out, err := cmd.CombinedOutput(); err != nil {
					l.T.Errorf("%v: %s", err, out)
				}
			})
		}
		all.Wait()
	}
	for g := range groups {
		p := l.WaitPrimary(g)
		p.Exec("app", "VACUUM", "CHECKPOINT") // An idle server's directory can then be copied.
		dirs = append(dirs, l.makeDir(fmt.Sprint("bare", g)))
		l.must(exec.Command("cp", "-a", p.DataDir(), dirs[g]+"/old").Run())
	}
	runEverywhere(bareSetup)
	defer runEverywhere("$NEW/pg_ctl -D new stop")
	began := time.Now()
	runEverywhere(bareUpgrade)
	return time.Since(began)
}
