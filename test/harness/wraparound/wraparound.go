// Package wraparound makes a PostgreSQL server run out of transaction IDs.
package wraparound

import (
	"os/exec"
	"syscall"
	"testing"
)

// CreateSlotSQL creates the slot "old". Without that slot, autovacuum would cure the wraparound within seconds.
const CreateSlotSQL = "SELECT pg_create_logical_replication_slot('old', 'test_decoding')"

// Exhaust moves the next transaction ID of a cleanly stopped primary beyond the limit. The argument binDir has
// PostgreSQL's programs, and account runs them.
func Exhaust(t *testing.T, binDir, dataDir string, account *syscall.SysProcAttr) {
	t.Helper()
	// pg_resetwal records wal_level = minimal, with which no standby starts. The single-user session corrects that.
	const script = `"$0/pg_resetwal" -x 2144600000 -D . && truncate -s 256K pg_xact/07FD &&
		"$0/postgres" --single -D . postgres </dev/null`
	cmd := exec.CommandContext(t.Context(), "sh", "-c", script, binDir)
	cmd.Dir, cmd.SysProcAttr = dataDir, account
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("could not advance the transaction ID: %v\n%s", err, out)
	}
}
