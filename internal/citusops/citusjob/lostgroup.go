package citusjob

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/citusops"
	"matriarch/internal/local/env"
	"matriarch/internal/util/message"
)

// checkGroupsLost returns an error unless each of the groups can be removed without its data. The function silence
// returns the time since a node's last keepalive.
func checkGroupsLost(s *fsm.State, groups []fsm.GroupID, silence func(fsm.NodeID) time.Duration) error {
	var errs []error
	for _, id := range groups {
		g, ok := s.Groups[id]
		holder, hasData := decide.FindRespondingDataHolder(s, id, silence)
		switch {
		case !ok:
			errs = append(errs, fmt.Errorf("there is no group %d", id))
		case id == 0:
			errs = append(errs, errors.New("group 0 is the coordinator and cannot be removed"))
		case g.Lost: // An earlier attempt has decided this, and its members cannot become primary again.
		case hasData && holder.Report.Conditions.Has(fsm.StartFails):
			errs = append(errs, message.Errorf("group %d is not lost, because %s responds and may have data, "+
				"although its PostgreSQL does not start:"+
				"\nHINT: correct the cause, which PostgreSQL's log names; only if that data is unusable, stop the "+
				"agent on %[2]s and repeat the command", id, holder.Name))
		case hasData && g.Lease.Holder == holder.ID:
			errs = append(errs, message.Errorf("group %d is not lost, because its primary %s responds:"+
				"\nHINT: run 'matriarch citus drain %[1]d', then remove the group without --accept-data-loss",
				id, holder.Name))
		case hasData:
			errs = append(errs, message.Errorf("group %d is not lost, because %s responds and has data:"+
				"\nHINT: make it the primary (see 'matriarch runbook no-primary'), then run 'matriarch citus drain "+
				"%[1]d'", id, holder.Name))
		default:
			errs = append(errs, g.CheckCanBeLost())
		}
	}
	return errors.Join(errs...)
}

// withUnfinishedGroups returns the named groups and those of an unfinished earlier removal, in ascending order. It
// omits the groups of a finished removal: their last node can be removed at any time, and the number may then belong to
// a new group.
func withUnfinishedGroups(s *fsm.State, named []fsm.GroupID) []fsm.GroupID {
	return slices.DeleteFunc(s.GroupIDs(), func(id fsm.GroupID) bool {
		isUnfinished := s.Groups[id].Lost && !s.Groups[id].Retired
		return !isUnfinished && !slices.Contains(named, id)
	})
}

// findLoss checks that the groups are lost, and returns what each database loses with them. It changes nothing. The
// returned groups include those of an unfinished earlier removal, whose metadata cannot be updated either.
func (adm *Admin) findLoss(
	ctx context.Context, l *env.Leadership, groups []fsm.GroupID,
) (lost []fsm.GroupID, answers []citusops.Answer, err error) {
	s := adm.Env.State()
	silence := func(n fsm.NodeID) time.Duration { ago, _ := l.SinceKeepalive(n); return ago }
	if err := checkGroupsLost(s, groups, silence); err != nil {
		return nil, nil, err
	}
	lost = withUnfinishedGroups(s, groups)
	ws, err := plan.WantAll(s)
	for _, w := range ws {
		loss, failed := adm.Citus.Admin.FindLoss(ctx, w, lost)
		answers, err = append(answers, citusops.Answer{Database: w.Database, Loss: &loss}), errors.Join(err, failed)
	}
	return lost, answers, err
}

// removeLostGroups removes worker groups without their data, and recreates their shards empty. It is safe to repeat.
// The groups are first marked as lost, so that no member that returns becomes primary. They are marked as retired only
// when no placeholder is left, because that allows the removal of their last nodes, after which the command cannot be
// repeated.
func (adm *Admin) removeLostGroups(
	ctx context.Context, l *env.Leadership, groups []fsm.GroupID,
) ([]citusops.Answer, error) {
	lost, answers, err := adm.findLoss(ctx, l, groups)
	if err != nil {
		return nil, err
	}
	for _, g := range lost {
		if err := adm.submit(ctx, fsm.GroupSet{Group: g, Lost: true}); err != nil {
			return nil, err
		}
	}
	unfinished := func(err error) error {
		return message.Errorf("%w; the removal is not finished:\nHINT: repeat the command", explainLeaderChange(err))
	}
	ws, err := plan.WantAll(adm.Env.State())
	for _, w := range ws {
		err = errors.Join(err, adm.Citus.Admin.DetachLostGroups(ctx, l.Term(), w, lost))
	}
	if err != nil {
		return nil, unfinished(err)
	}
	for _, w := range ws {
		err = errors.Join(err, adm.Citus.Admin.RecreateLostShards(ctx, l.Term(), w))
	}
	if err != nil {
		return nil, message.Errorf("the Citus metadata is repaired, but %w;"+
			"\nDETAIL: the removal is not finished:"+
			"\nHINT: correct the cause (add a worker group if none is left) or drop these tables, and then repeat "+
			"the command", err)
	}
	for _, g := range lost {
		if adm.Env.State().Groups[g].Retired { // A repeated command must not move the time of the retirement.
			continue
		}
		if err := adm.setRetired(ctx, g, true); err != nil {
			return nil, unfinished(err)
		}
	}
	return answers, nil
}

// submit proposes a command, and returns its refusal as an error.
func (adm *Admin) submit(ctx context.Context, c fsm.Command) error {
	res, err := adm.Env.Consensus.Submit(ctx, c)
	if err == nil && !res.OK {
		err = res.Err()
	}
	return err
}
