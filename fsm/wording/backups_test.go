package wording

import (
	"testing"

	"matriarch/fsm"
)

func TestEveryDefectHasAPhrase(t *testing.T) {
	for _, d := range []fsm.BackupDefect{
		fsm.BackupChecksumErrors, fsm.BackupAbandoned, fsm.BackupBeforeArchiving, fsm.BackupUnreachable,
		fsm.BackupHistoryMissing, fsm.BackupDamaged, fsm.BackupWALMissing, fsm.BackupTestFailed,
	} {
		if Defect(d) == "" {
			t.Errorf("%s has no phrase", d)
		}
	}
}
