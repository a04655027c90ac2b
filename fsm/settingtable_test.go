package fsm

import (
	"testing"

	"pgregory.net/rapid"
)

func TestParseBytesReadsFormattedSizes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.Int64Range(0, 1<<50).Draw(t, "n")
		if got, err := ParseBytes(FormatBytes(n)); err != nil || got != n {
			t.Fatalf("%d became %q became %d (%v)", n, FormatBytes(n), got, err)
		}
	})
}

func TestNewGroupSettingNeedsItsVersion(t *testing.T) {
	table := append(GroupSettings(&Group{}), Setting{Key: "future", settingValue: boolValue(new(false)).addedIn(2)})
	old := table.requiredProtocol(SettingValues{"mode": "on"})
	added := table.requiredProtocol(SettingValues{"future": "false"})
	if old > 1 || added != 2 {
		t.Errorf("an old key needs version %d, a new key version %d", old, added)
	}
}
