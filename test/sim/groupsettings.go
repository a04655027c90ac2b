package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"matriarch/fsm"
)

// defaultGroupSettings returns the settings of a quorum group in which syncCount standbys acknowledge a commit.
func (w *World) defaultGroupSettings(id fsm.GroupID, syncCount int) fsm.GroupSet {
	return fsm.GroupSet{Group: id, Values: fsm.SettingValues{
		"mode": "quorum", "early_failover": fmt.Sprint(w.earlyFailover), "strict": fsm.StrictAuto,
		"synchronous_node_count": fmt.Sprint(syncCount), "maximum_lag_on_syncnode": "0",
	}}
}

// randomGroupSettings returns random replication settings. Half of the results are the defaults: quorum mode with one
// synchronous standby. The mutex is held.
func (w *World) randomGroupSettings(rng *rand.Rand, id fsm.GroupID) fsm.GroupSet {
	c := w.defaultGroupSettings(id, 1)
	if rng.IntN(2) == 0 {
		return c
	}
	switch rng.IntN(8) {
	case 0:
		c.Values["mode"] = "off"
	case 1, 2, 3:
		c.Values["mode"] = "on"
	}
	c.Values["on_crash"] = []string{"stay", "failover", "failover"}[rng.IntN(3)]
	able := 0 // the members that can be synchronous standbys
	for _, m := range w.machines {
		if m.group == id && !m.tags.NoSync {
			able++
		}
	}
	c.Values["synchronous_node_count"] = fmt.Sprint(1 + rng.IntN(max(able-1, 1)))
	// Without a possible synchronous standby, strict mode would block commits forever.
	c.Values["strict"] = []string{fmt.Sprint(able > 1), "false", fsm.StrictAuto}[rng.IntN(3)]
	if rng.IntN(3) == 0 {
		c.Values["maximum_lag_on_syncnode"] = fmt.Sprint(lsnStep * (10 + rng.IntN(60)))
	}
	return c
}

// randomTags returns random tags for a new machine. The first machine of a group has only a failover priority, so that
// the group always has a possible primary and a possible synchronous standby. The mutex is held.
func (w *World) randomTags(group fsm.GroupID) fsm.Tags {
	t := fsm.Tags{FailoverPriority: w.rng.IntN(3)}
	if !slices.ContainsFunc(w.machines, func(m *machine) bool { return m.group == group }) || w.defaultConfig {
		return t
	}
	t.SyncPriority = w.rng.IntN(3)
	hasRestrictedMember := slices.ContainsFunc(w.machines, func(m *machine) bool {
		return m.group == group && (m.tags.NoSync || m.tags.NoFailover)
	})
	switch dice := w.rng.IntN(16); {
	case hasRestrictedMember:
	case dice == 0:
		t.NoFailover = true
	case dice == 1:
		t.NoSync = true
	}
	return t
}

// setGroup submits a group's settings through a node.
func (w *World) setGroup(ctx context.Context, via *machine, c fsm.GroupSet) error {
	p := via.agent
	if p == nil {
		return fmt.Errorf("set group %d: %s has no agent", c.Group, via.name)
	}
	sctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	res, err := control{p}.Submit(sctx, c)
	if err == nil && !res.OK {
		err = fmt.Errorf("refused: %s", res.Reason)
	}
	if err != nil {
		return fmt.Errorf("set group %d: %w", c.Group, err)
	}
	w.logf("group %d: %v", c.Group, c.Values)
	return nil
}

// changeParameters changes a parameter of the group, which makes all its servers reload.
func (w *World) changeParameters(ctx context.Context, via *machine, id fsm.GroupID) error {
	p := via.agent
	if p == nil {
		return fmt.Errorf("change the parameters of group %d: %s has no agent", id, via.name)
	}
	sctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	base := p.node.State().Cluster.Parameters.Revision
	parameters := fsm.Parameters{Values: map[string]string{"sim.revision": fmt.Sprint(base)}}
	_, err := control{p}.Submit(sctx, fsm.ParametersPut{Scope: fsm.GroupScope(id), Base: base, Parameters: parameters})
	return err
}

// changeSettings changes a group's settings and parameters, like an operator who is unaware of the faults.
func (n *nemesis) changeSettings(id fsm.GroupID) {
	n.w.mu.Lock()
	c := n.w.randomGroupSettings(n.rng, id)
	n.w.mu.Unlock()
	via := n.randomMachine()
	n.pending.Go(func() {
		if err := errors.Join(n.w.setGroup(n.ctx, via, c), n.w.changeParameters(n.ctx, via, id)); err != nil {
			n.w.logf("could not change the settings: %v", err)
		}
	})
}

// markAsyncGroups marks the groups that are asynchronous, because they may lose acknowledged writes. The mutex is held.
func (w *World) markAsyncGroups(s *fsm.State) {
	for id, g := range s.Groups {
		if t := w.group(id); g.Mode == fsm.Off && !t.mayLoseWrites {
			t.mayLoseWrites = true
			w.logfLocked("group %d is asynchronous and may lose acknowledged writes", id)
		}
	}
}
