package host_test

import (
	"encoding/binary"
	"hash/crc32"
	"os"
	"slices"
	"testing"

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
			if err := write(control)(h.DataPath(controlFile)); err != nil {
				t.Fatal(err)
			}
			if got, _ := h.IdentifyData(); got.SystemID != "42" || got.Damage != nil {
				t.Fatalf("intact: %+v", got)
			}
			if err := c.damage(h.DataPath(c.file)); err != nil {
				t.Fatal(err)
			}
			if got, _ := h.IdentifyData(); (got.SystemID == "") != (c.file == controlFile) || got.Damage == nil {
				t.Errorf("damaged: %+v", got)
			}
			if err := h.CheckDataDirIfPresent(); err != nil {
				t.Error(err)
			}
			_, _ = os.Remove(h.DataPath(controlFile)), os.Remove(h.DataPath(versionFile))
			if got, err := h.IdentifyData(); err != nil || got.Damage != nil || h.CheckDataDirIfPresent() == nil {
				t.Errorf("a directory without a database cluster is accepted: %+v", got)
			}
		})
	}
}
