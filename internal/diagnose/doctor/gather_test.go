package doctor

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/internal/config"
	"matriarch/internal/local/statedir"
	"matriarch/transport/pki"
)

func TestGather(t *testing.T) {
	cfg := config.Default()
	cfg.StateDir = t.TempDir()
	cfg.Listen, cfg.Advertise, cfg.Peers = "10.0.0.1:7400", "n1.example:7400", []string{"n2.example:7400"}
	cfg = cfg.Complete()
	ca, err := pki.NewCA("0aaaaaaa-0000-4000-8000-000000000001", time.Now())
	require.NoError(t, err)
	dir := statedir.Dir(cfg.StateDir)
	require.NoError(t, errors.Join(
		dir.SaveMaterial(statedir.Material{CA: ca.CertPEM()}),
		dir.SaveSecrets(map[string]string{"superuser": "x"}),
		dir.Save(statedir.Identity{ClusterID: "c", NodeID: "n", Name: "n1"}),
	))
	require.NoError(t, os.Chmod(dir.SecretFile("superuser"), 0o640))
	m := fakeMachine{
		files: map[string]string{
			"/lib/citus.so":                  "",
			"/share/extension/citus.control": "comment = 'x'\ndefault_version = '13.2-1'\n",
			"/proc/sys/vm/swappiness":        "60\n", "/proc/meminfo": "MemTotal:       1048576 kB\n",
			"/proc/9/limits": "Limit                     Soft Limit           Hard Limit           Units     \n" +
				"Max open files            1024                 524288               files     \n" +
				"Max locked memory         unlimited            unlimited            bytes     \n",
			"/sys/devices/system/clocksource/clocksource0/current_clocksource": "tsc\n",
		},
		outputs: map[string]string{
			"postgres --version":    "postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)",
			"pg_config --pkglibdir": "/lib",
			"pg_config --sharedir":  "/share",
			"postgres -D " + cfg.PostgreSQL.DataDir + " -C shared_preload_libraries": "citus",
			"systemctl is-enabled matriarch":                                         "enabled",
		},
		hosts: map[string][]string{"n1.example": {"10.0.0.1"}},
		used:  []string{"10.0.0.1:7400"},
		open:  []string{"10.0.0.2:7400", cfg.Sentinel.Socket},
	}
	f := Gather(t.Context(), m, Request{
		Config: cfg, AgentPID: 9,
		Endpoints: []Endpoint{{Node: "n2", Addr: "10.0.0.2:7400"}, {Node: "n3", Addr: "10.0.0.3:7400"}},
	})
	require.Equal(t, "15.18", f.PostgreSQL.Versions["postgres"], "PostgreSQL: %+v", f.PostgreSQL)
	require.Equal(t, "citus", f.PostgreSQL.Preload, "PostgreSQL")
	require.Equal(t, "exit status 1", f.PostgreSQL.Versions["pg_rewind"], "PostgreSQL")
	wantCitus := Citus{Library: "/lib/citus.so", Control: "/share/extension/citus.control", Version: "13.2-1"}
	if diff := cmp.Diff(wantCitus, f.Citus); diff != "" {
		t.Error(diff)
	}
	require.True(t, f.IsMember)
	require.True(t, f.SentinelUp)
	require.True(t, f.Ports[0].InUse, f.Ports)
	require.False(t, f.Ports[1].InUse, f.Ports)
	if f.Endpoints[0].Err != "" || f.Endpoints[1].Err == "" {
		t.Errorf("endpoints %+v", f.Endpoints)
	}
	require.Equal(t, "60", f.Kernel["vm/swappiness"], f.Kernel)
	require.EqualValues(t, 1<<30, f.MemoryBytes)
	require.Equal(t, ResourceLimit{1024, 524288}, f.Limits["Max open files"], f.Limits)
	require.Equal(t, ResourceLimit{-1, -1}, f.Limits["Max locked memory"])
	require.Equal(t, "enabled", f.Units["matriarch"], f.Units)
	require.Equal(t, "not-found", f.Units["postgresql"])
	require.Equal(t, "tsc", f.Clock.Source, f.Clock)
	seen := map[string]NameLookup{}
	for _, n := range f.Lookups {
		seen[n.Name] = n
	}
	require.True(t, seen["n1.example"].IsLocal, f.Lookups)
	require.Empty(t, seen["n1.example"].Err, f.Lookups)
	require.NotEmpty(t, seen["n2.example"].Err, f.Lookups)
	for _, d := range f.Disks {
		require.Empty(t, d.Err, d)
		require.NotZero(t, d.Syncs, d)
		require.NotZero(t, d.Total, d)
		require.NotEmpty(t, d.FS, d)
	}
	if left, _ := filepath.Glob(filepath.Join(cfg.StateDir, ".matriarch-doctor-*")); left != nil {
		t.Errorf("temporary files were left behind: %v", left)
	}
	require.Len(t, f.Certs, 2)
	require.Empty(t, f.Certs[1].Err)
	require.False(t, f.Certs[1].NotAfter.Before(f.Now), f.Certs)
	if !slices.ContainsFunc(Examine(f), func(x Finding) bool {
		return x.Check == "permissions" && strings.Contains(x.Message, "superuser has mode 0640")
	}) {
		t.Errorf("permissions %+v", f.Permissions)
	}
}

func TestCompareClocks(t *testing.T) {
	jump, ppm := compareClocks(
		clockSample{wall: 100, monotonic: 10, raw: 10},
		clockSample{wall: time.Hour + 100, monotonic: time.Second + 10, raw: time.Second + 10},
	)
	if jump != time.Hour-time.Second || ppm != 0 {
		t.Errorf("%s, %f", jump, ppm)
	}
	drifted := clockSample{monotonic: time.Second + time.Millisecond, raw: time.Second}
	if _, ppm := compareClocks(clockSample{}, drifted); ppm < 999 || ppm > 1001 {
		t.Errorf("%f ppm", ppm)
	}
}

func TestAdvertisedAddressesThatTheHostLacks(t *testing.T) {
	var f Facts
	f.Config.Advertise, f.Config.PostgreSQL.Advertise = "127.0.0.1:7400", "192.0.2.1:5432"
	f.ForeignAddresses = listForeignAddresses(t.Context(), f.Config)
	require.Equal(t, []string{"192.0.2.1:5432"}, f.ForeignAddresses)
	var r report
	checkReachability(f, &r)
	require.Contains(t, fmt.Sprint(r), "does not have the address that it advertises, 192.0.2.1:5432")

	f.Config.Advertise, f.Config.Node.Arbiter = "192.0.2.1:7400", true
	require.Equal(t, []string{"192.0.2.1:7400"}, listForeignAddresses(t.Context(), f.Config))
}

func TestListenAddressThatDiffersFromTheAdvertisedOne(t *testing.T) {
	cfg := config.Default()
	cfg.Advertise, cfg.API.Listen = "192.0.2.3:7400", "127.0.0.1:8008"
	require.Empty(t, listListenMismatches(t.Context(), fakeMachine{}, cfg.Complete()))

	cfg.Listen, cfg.API.Listen, cfg.PostgreSQL.Listen = cfg.Advertise, "192.0.2.2:8008", "192.0.2.2:5432"
	f := Facts{ListenMismatches: listListenMismatches(t.Context(), fakeMachine{}, cfg.Complete())}
	require.Len(t, f.ListenMismatches, 2)
	var r report
	checkReachability(f, &r)
	require.Contains(t, fmt.Sprint(r), "postgresql.listen is 192.0.2.2:5432, but this node advertises 192.0.2.3:5432")
}
