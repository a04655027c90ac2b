package leader

import (
	"errors"
	"reflect"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/util/errlist"
)

type codedError struct{ fsm.Reason }

func (e codedError) Error() string { return string(e.Code) }

func TestListOfObjectionsRetainsReasonCodes(t *testing.T) {
	coded := fsm.ReasonSlotsNotCopied.With("db2", fsm.SlotCopiesMissing.With("cdc"))
	got := errorAsReason(errlist.Join(codedError{coded}, errors.New("no answer")))
	if want := fsm.JoinReasons(coded, fsm.Quote("no answer")); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
