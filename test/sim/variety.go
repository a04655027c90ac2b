package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
)

// usualSettings returns the settings of a quorum group in which syncCount standbys confirm a commit.
func (w *World) usualSettings(id fsm.GroupID, syncCount int) fsm.GroupSet {
	return fsm.GroupSet{Group: id, Values: fsm.SettingValues{
		"mode": "quorum", "early_failover": fmt.Sprint(w.early), "strict": "false",
		"synchronous_node_count": fmt.Sprint(syncCount), "maximum_lag_on_syncnode": "0",
	}}
}

// vary draws how a group replicates. Half of the groups are as a cluster makes them: quorum, one standby confirms. The mutex is held.
func (w *World) vary(id fsm.GroupID) fsm.GroupSet {
	c := w.usualSettings(id, 1)
	if w.rng.IntN(2) == 0 {
		return c
	}
	switch w.rng.IntN(8) {
	case 0:
		c.Values["mode"] = "off"
	case 1, 2, 3:
		c.Values["mode"] = "on"
	}
	c.Values["on_crash"] = []string{"stay", "failover", "failover"}[w.rng.IntN(3)]
	able := 0 // standbys that may confirm, whoever is primary
	for _, m := range w.machines {
		if m.group == id && !m.tags.NoSync {
			able++
		}
	}
	c.Values["synchronous_node_count"] = fmt.Sprint(1 + w.rng.IntN(max(able-1, 1)))
	c.Values["strict"] = fmt.Sprint(w.rng.IntN(3) == 0 && able > 1) // where nobody can confirm it would wait for ever
	if w.rng.IntN(3) == 0 {
		c.Values["maximum_lag_on_syncnode"] = fmt.Sprint(lsnStep * (10 + w.rng.IntN(60)))
	}
	return c
}

// tag draws a machine's tags; the first of a group has none, so that somebody may be primary and somebody confirm. The mutex is held.
func (w *World) tag(group fsm.GroupID) fsm.Tags {
	t := fsm.Tags{FailoverPriority: w.rng.IntN(3)}
	if !slices.ContainsFunc(w.machines, func(m *machine) bool { return m.group == group }) || w.plain {
		return t
	}
	t.SyncPriority = w.rng.IntN(3)
	others := slices.ContainsFunc(w.machines, func(m *machine) bool { return m.group == group && (m.tags.NoSync || m.tags.NoFailover) })
	switch dice := w.rng.IntN(16); {
	case others:
	case dice == 0:
		t.NoFailover = true
	case dice == 1:
		t.NoSync = true
	}
	return t
}

// set proposes a group's settings through a node.
func (w *World) set(ctx context.Context, via *machine, c fsm.GroupSet) error {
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
	w.note("group %d: %v", c.Group, c.Values)
	return nil
}

// tune changes parameters of the group's servers, which all have to read them.
func (w *World) tune(ctx context.Context, via *machine, id fsm.GroupID) error {
	p := via.agent
	if p == nil {
		return fmt.Errorf("tune group %d: %s has no agent", id, via.name)
	}
	sctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	base := p.node.State().Cluster.Parameters.Revision
	_, err := control{p}.Submit(sctx, fsm.ParametersPut{Scope: fsm.GroupScope(id), Base: base, Parameters: fsm.Parameters{Values: map[string]string{"sim.revision": fmt.Sprint(base)}}})
	return err
}

// resettle changes a group's settings while things break, as an operator does who does not know.
func (n *nemesis) resettle(id fsm.GroupID) {
	n.w.mu.Lock()
	c := n.w.vary(id)
	n.w.mu.Unlock()
	via := n.any()
	n.pending.Go(func() {
		if err := errors.Join(n.w.set(n.ctx, via, c), n.w.tune(n.ctx, via, id)); err != nil {
			n.w.note("not set: %v", err)
		}
	})
}

// lossy marks groups that have been asynchronous: what they acknowledged may be lost. The mutex is held.
func (w *World) lossy(s *fsm.State) {
	for id, g := range s.Groups {
		if t := w.group(id); g.Mode == fsm.Off && !t.lossy {
			t.lossy = true
			w.noteLocked("group %d may lose what it acknowledged from now on", id)
		}
	}
}
