package pgadapter

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/pgmanager"
)

func TestSubscriptionsAreCheckedOnlyAfterWritesOfAnOpenPrimary(t *testing.T) {
	var checks int
	var failure error
	k := &SubscriptionKeeper{
		positions: make(chan fsm.LSN, 1),
		repair:    func(context.Context) ([]string, error) { checks++; return nil, failure },
	}
	var asynchronous, maintained fsm.Group
	asynchronous.Mode = fsm.Off
	maintained.Maintenance = &fsm.Maintenance{}
	open := decide.Conf{Phase: decide.Open}
	for _, step := range []struct {
		name      string
		group     fsm.Group
		conf      decide.Conf
		position  fsm.LSN
		failure   error
		isChecked bool
	}{
		{name: "standby", conf: open},
		{name: "closed to clients", position: 1},
		{name: "mode=off", group: asynchronous, conf: open, position: 1},
		{name: "maintenance", group: maintained, conf: open, position: 1},
		{name: "open", conf: open, position: 1, isChecked: true},
		{name: "idle", conf: open, position: 1},
		{name: "write", conf: open, position: 2, failure: errors.New("locked"), isChecked: true},
		{name: "retry", conf: open, position: 2, isChecked: true},
	} {
		checks, failure = 0, step.failure
		k.notify(step.group, step.conf, pgmanager.Observation{InsertLSN: step.position})
		require.Equal(t, step.failure, k.check(t.Context(), <-k.positions), step.name)
		require.Equal(t, step.isChecked, checks == 1, step.name)
	}
}

func TestRepairIsRecordedOnceRaftAnswers(t *testing.T) {
	var recorded []fsm.Command
	failure := errors.New("no Raft leader")
	k := &SubscriptionKeeper{
		self: "n1", log: slog.New(slog.DiscardHandler),
		repair: func(context.Context) ([]string, error) { return []string{"a in database app"}, nil },
		submit: func(_ context.Context, c fsm.Command) (fsm.Result, error) {
			if failure == nil {
				recorded = append(recorded, c)
			}
			return fsm.Result{}, failure
		},
	}
	require.NoError(t, k.check(t.Context(), 1))
	require.ErrorIs(t, k.record(t.Context()), failure)
	failure = nil
	require.NoError(t, k.record(t.Context()))
	require.NoError(t, k.record(t.Context()))
	want := fsm.RecordRequest{Node: "n1", What: fsm.AuditSubscriptionRepair, Subject: "a in database app"}
	require.Equal(t, []fsm.Command{want}, recorded)
	require.LessOrEqual(t, fsm.RequiredProtocol(want), fsm.OldestProtocol, "the record must not wait for an upgrade")
}
