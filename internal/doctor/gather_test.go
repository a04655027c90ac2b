package doctor

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/transport/pki"
)

func TestGather(t *testing.T) {
	cfg := config.Default()
	cfg.StateDir = t.TempDir()
	cfg.Listen, cfg.Advertise, cfg.Peers = "10.0.0.1:7400", "n1.example:7400", []string{"n2.example:7400"}
	cfg = cfg.Complete()
	ca, err := pki.NewCA("0aaaaaaa-0000-4000-8000-000000000001", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	dir := identity.Dir(cfg.StateDir)
	if err := errors.Join(dir.SaveMaterial(identity.Material{CA: ca.CertPEM()}), dir.SaveSecrets(map[string]string{"superuser": "x"}), dir.Save(identity.Identity{ClusterID: "c", NodeID: "n", Name: "n1"})); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(dir.SecretFile("superuser"), 0o640); err != nil {
		t.Fatal(err)
	}
	m := fake{
		files: map[string]string{
			cfg.PostgreSQL.DataDir + "/PG_VERSION": "15\n", "/lib/citus.so": "", "/share/extension/citus.control": "comment = 'x'\ndefault_version = '13.2-1'\n",
			"/proc/sys/vm/swappiness": "60\n", "/proc/meminfo": "MemTotal:       1048576 kB\n",
			"/proc/9/limits": "Limit                     Soft Limit           Hard Limit           Units     \nMax open files            1024                 524288               files     \nMax locked memory         unlimited            unlimited            bytes     \n",
			"/sys/devices/system/clocksource/clocksource0/current_clocksource": "tsc\n",
		},
		outputs: map[string]string{
			"postgres --version": "postgres (PostgreSQL) 15.18 (Debian 15.18-0+deb12u1)", "pg_config --pkglibdir": "/lib", "pg_config --sharedir": "/share",
			"postgres -D " + cfg.PostgreSQL.DataDir + " -C shared_preload_libraries": "citus", "systemctl is-enabled matriarch": "enabled",
		},
		hosts: map[string][]string{"n1.example": {"10.0.0.1"}}, used: []string{"10.0.0.1:7400"}, open: []string{"10.0.0.2:7400", cfg.Sentinel.Socket},
	}
	f := Gather(t.Context(), m, Request{
		Config: cfg, AgentPID: 9, Reach: []Reach{{Node: "n2", Addr: "10.0.0.2:7400"}, {Node: "n3", Addr: "10.0.0.3:7400"}},
		Find: func(string) (string, error) { return "/bin", nil },
	})
	if f.PostgreSQL.Versions["postgres"] != "15.18" || f.PostgreSQL.Data != "15" || f.PostgreSQL.Preload != "citus" || f.PostgreSQL.Versions["pg_rewind"] != "exit status 1" {
		t.Errorf("PostgreSQL: %+v", f.PostgreSQL)
	}
	if diff := cmp.Diff(Citus{Library: "/lib/citus.so", Control: "/share/extension/citus.control", Version: "13.2-1"}, f.Citus); diff != "" {
		t.Error(diff)
	}
	if !f.Member || !f.SentinelUp || !f.Ports[0].InUse || f.Ports[1].InUse {
		t.Errorf("member %v, sentinel %v, ports %+v", f.Member, f.SentinelUp, f.Ports)
	}
	if f.Reach[0].Err != "" || f.Reach[1].Err == "" {
		t.Errorf("reach %+v", f.Reach)
	}
	if f.Kernel["vm/swappiness"] != "60" || f.MemoryBytes != 1<<30 || f.Limits["Max open files"] != (Limit{1024, 524288}) || f.Limits["Max locked memory"] != (Limit{-1, -1}) {
		t.Errorf("kernel %v, memory %d, limits %v", f.Kernel, f.MemoryBytes, f.Limits)
	}
	if f.Units["matriarch"] != "enabled" || f.Units["postgresql"] != "not-found" || f.Clock.Source != "tsc" {
		t.Errorf("units %v, clock %+v", f.Units, f.Clock)
	}
	seen := map[string]Name{}
	for _, n := range f.Names {
		seen[n.Name] = n
	}
	if !seen["n1.example"].Own || seen["n1.example"].Err != "" || seen["n2.example"].Err == "" {
		t.Errorf("names %+v", f.Names)
	}
	for _, d := range f.Disks {
		if d.Err != "" || d.Syncs == 0 || d.Total == 0 || d.FS == "" {
			t.Errorf("disk %+v", d)
		}
	}
	if left, _ := filepath.Glob(filepath.Join(cfg.StateDir, ".matriarch-doctor-*")); left != nil {
		t.Errorf("left behind: %v", left)
	}
	if len(f.Certs) != 2 || f.Certs[1].Err != "" || f.Certs[1].NotAfter.Before(f.Now) {
		t.Errorf("certificates %+v", f.Certs)
	}
	if !slices.ContainsFunc(Examine(f), func(x Finding) bool {
		return x.Check == "rights" && strings.Contains(x.Says, "superuser has mode 0640")
	}) {
		t.Errorf("rights %+v", f.Rights)
	}
}

func TestCompareClocks(t *testing.T) {
	jump, ppm := compare(stamp{wall: 100, steady: 10, raw: 10}, stamp{wall: time.Hour + 100, steady: time.Second + 10, raw: time.Second + 10})
	if jump != time.Hour-time.Second || ppm != 0 {
		t.Errorf("%s, %f", jump, ppm)
	}
	if _, ppm := compare(stamp{}, stamp{steady: time.Second + time.Millisecond, raw: time.Second}); ppm < 999 || ppm > 1001 {
		t.Errorf("%f ppm", ppm)
	}
}
