package datadir_test

import (
	"testing"

	"matriarch/pgmanager/datadir"
	"matriarch/test/harness/pgtest"
)

func TestDataSystemID(t *testing.T) {
	n := pgtest.NewNode(t)
	if id, err := datadir.DataSystemID("", n.Host.DataDir); id != "" || err != nil {
		t.Fatalf("missing: %q %v", id, err)
	}
	want, err := n.Initializer.InitDB(n.Ctx())
	n.Must(err)
	if id, err := datadir.DataSystemID("", n.Host.DataDir); id != want || err != nil {
		t.Fatalf("%q %v, want %q", id, err, want)
	}
	_, err = datadir.DataSystemID("", n.Dir)
	pgtest.Contains(t, err, "not empty", "move its contents away")
}
