package host_test

import (
	"encoding/binary"
	"hash/crc32"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/pgtest"
)

// TestIdentifyData checks that each defect of the identifying files counts as damage, and does not keep the agent from
// starting.
func TestIdentifyData(t *testing.T) {
	control := make([]byte, 8192)
	binary.NativeEndian.PutUint64(control, 42)
	binary.NativeEndian.PutUint32(control[288:], crc32.Checksum(control[:288], crc32.MakeTable(crc32.Castagnoli)))
	wrongCRC := slices.Clone(control)
	wrongCRC[100]++
	const controlFile, versionFile = "global/pg_control", "PG_VERSION"
	write := func(b []byte) func(string) error { return func(p string) error { return os.WriteFile(p, b, 0o600) } }
	for _, c := range []struct {
		name, file string
		damage     func(path string) error
	}{
		{"empty", controlFile, write(nil)},
		{"truncated", controlFile, write(control[:100])},
		{"zeros", controlFile, write(make([]byte, 8192))},
		{"wrong CRC", controlFile, write(wrongCRC)},
		{"missing", controlFile, os.Remove},
		{"unreadable", controlFile, func(p string) error { _ = os.Remove(p); return os.Mkdir(p, 0o700) }},
		{"version missing", versionFile, os.Remove},
		{"version empty", versionFile, write(nil)},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := pgtest.NewFakeNode(t).Host
			require.NoError(t, write(control)(h.DataPath(controlFile)))
			got, _ := h.IdentifyData()
			require.Equal(t, "42", got.SystemID, "intact: %+v", got)
			require.NoError(t, got.Damage, "intact")
			require.NoError(t, c.damage(h.DataPath(c.file)))
			got, _ = h.IdentifyData()
			require.Equal(t, c.file == controlFile, got.SystemID == "", "damaged: %+v", got)
			require.Error(t, got.Damage, "damaged")
			require.NoError(t, h.CheckDataDirIfPresent())
			_, _ = os.Remove(h.DataPath(controlFile)), os.Remove(h.DataPath(versionFile))
			got, err := h.IdentifyData()
			require.NoError(t, err, "a directory without a database cluster is accepted")
			require.NoError(t, got.Damage)
			require.Error(t, h.CheckDataDirIfPresent())
		})
	}
}
