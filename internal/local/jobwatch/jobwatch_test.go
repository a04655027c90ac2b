package jobwatch

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"matriarch/fsm"
)

func TestOnlyLastingFailuresAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var jobs Tracker
		reported := fsm.Conditions{fsm.JobFails.With("slots", errors.New("third"))}
		for i, step := range []struct {
			after time.Duration
			job   fsm.Job
			err   error
			want  fsm.Conditions
		}{
			{0, fsm.JobSlots, errors.New("first"), nil},
			{time.Hour, fsm.JobAccess, nil, nil}, // A single failure is not a series.
			{0, fsm.JobSlots, nil, nil},
			{0, fsm.JobSlots, errors.New("first"), nil},
			{reportAfter / 2, fsm.JobSlots, errors.New("second"), nil},
			{reportAfter / 2, fsm.JobSlots, errors.New("third"), reported},
			{time.Hour, fsm.JobSlots, errors.New("fourth"), reported},
			{0, fsm.JobAccess, nil, reported},
			{0, fsm.JobSlots, nil, nil},
			{0, fsm.JobSlots, errors.New("first"), nil},
		} {
			time.Sleep(step.after)
			jobs.Record(step.job, step.err)
			if got := jobs.Conditions(); !slices.Equal(got, step.want) {
				t.Errorf("step %d: got %q, want %q", i, got, step.want)
			}
		}
	})
}
