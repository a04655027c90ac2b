// Package wraparound makes a PostgreSQL server run out of transaction IDs or multixact IDs.
package wraparound

import (
	"os/exec"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// CreateSlotSQL creates the slot "old". Without that slot, autovacuum would cure the wraparound within seconds.
const CreateSlotSQL = "SELECT pg_create_logical_replication_slot('old', 'test_decoding')"

// Exhaust moves the next transaction ID of a cleanly stopped primary beyond the limit. The argument binDir has
// PostgreSQL's programs, and account runs them.
func Exhaust(t *testing.T, binDir, dataDir string, account *syscall.SysProcAttr) {
	t.Helper()
	resetWAL(t, binDir, dataDir, account, "-x 2144600000", "pg_xact/07FD")
}

// ExhaustMultixacts moves the next multixact ID of a cleanly stopped primary beyond the limit. See Exhaust for the
// arguments.
func ExhaustMultixacts(t *testing.T, binDir, dataDir string, account *syscall.SysProcAttr) {
	t.Helper()
	resetWAL(t, binDir, dataDir, account, "-m 2144600000,1", "pg_multixact/offsets/7FD3")
}

// resetWAL runs pg_resetwal with the given options, and creates the segment that the new ID needs.
func resetWAL(t *testing.T, binDir, dataDir string, account *syscall.SysProcAttr, options, segment string) {
	t.Helper()
	// pg_resetwal records wal_level = minimal, with which no standby starts. The single-user session corrects that.
	const script = `"$0/pg_resetwal" $1 -D . && truncate -s 256K "$2" &&
		"$0/postgres" --single -D . postgres </dev/null`
	cmd := exec.CommandContext(t.Context(), "sh", "-c", script, binDir, options, segment)
	cmd.Dir, cmd.SysProcAttr = dataDir, account
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "could not advance the ID: %s", out)
}
