package rebuild_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/pgtest"
)

func TestInitDB(t *testing.T) {
	n := pgtest.NewNode(t)
	rest := n.Host.DataDir + ".initdb"
	n.Must(errors.Join(n.Host.MakeConfiguredDir(rest, 0o700),
		n.Host.MakeConfiguredDir(filepath.Join(rest, "base"), 0o700)))
	ctx, cancel := context.WithTimeout(t.Context(), 150*time.Millisecond)
	defer cancel()
	if _, err := n.Initializer.InitDB(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("interrupted: %v", err)
	}
	if _, err := os.Stat(n.Host.DataDir); !errors.Is(err, os.ErrNotExist) {
		t.Fatalf("an interrupted run left a data directory: %v", err)
	}
	if _, err := n.Starter.Prepare(n.Ctx()); err == nil {
		t.Fatal("an interrupted run can be started")
	}
	id, err := n.Initializer.InitDB(n.Ctx())
	n.Must(err)
	again, err := n.Initializer.InitDB(n.Ctx())
	if err != nil || again != id || id == "" {
		t.Fatalf("first %s, again %s: %v", id, again, err)
	}
	c, err := n.Host.ControlData(n.Ctx())
	n.Must(err)
	if c.SystemID != id || !c.Checksums || !c.Clean() || c.Timeline != 1 {
		t.Fatalf("control data: %+v", c)
	}
	if secrets, _ := filepath.Glob(filepath.Join(n.Host.PassDir(), "*")); len(secrets) != 0 {
		t.Fatalf("password files left: %v", secrets)
	}
	conf, err := os.ReadFile(filepath.Join(n.Host.DataDir, "postgresql.conf"))
	n.Must(err)
	_, changed := pgformat.EnsureInclude(conf, n.Host.ManagedFile())
	if changed || !pgtest.Exists(filepath.Join(n.Host.DataDir, "standby.signal")) {
		t.Fatal("the new data directory could start as a primary, or without Matriarch's settings")
	}
	n.Must(os.Remove(n.State.Path()))
	if _, err := n.Initializer.InitDB(n.Ctx()); !errors.Is(err, host.ErrForeignCluster) {
		t.Fatalf("over a foreign cluster: %v", err)
	}
}
