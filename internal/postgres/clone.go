package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/rebuild"
)

// Sources is what a clone has to know of the cluster.
type Sources struct {
	Self  fsm.NodeID
	State func() *fsm.State
	// Open asks the repository about a backup, and says how to unpack it.
	Open func(context.Context, fsm.Backup) (rebuild.RestoreSpec, error)
}

func (s Sources) group() fsm.Group {
	now := s.State()
	return now.Groups[now.Nodes[s.Self].Group]
}

// clones is what Postgres keeps for them. One runs at a time.
type clones struct {
	copied    atomic.Pointer[[2]int64] // of the clone under way, and of how many bytes
	sources   Sources
	badBackup string // the label of the last one that failed
	cloned    atomic.Pointer[agent.CloneResult]
}

// backupPatience is how long a clone waits for a repository that hangs.
const backupPatience = 10 * time.Minute

// Clone implements agent.Postgres. It takes a backup where the rules prefer one, and the member where that fails.
func (p *Postgres) Clone(ctx context.Context, src agent.RebuildSource, how agent.CloneOptions) error {
	from, epoch, lineage := src.Node, src.Epoch, src.Lineage
	up, err := p.cloneSource(from, epoch, how)
	if err != nil {
		return err
	}
	up.Lineage = lineage
	if l, err := p.m.State.Read(); err == nil && l.Unfinished != nil && how.Source == "" { // the agent was restarted meanwhile
		up.Method.RequestedSource = l.Unfinished.RequestedSource
	}
	defer p.copied.Store(nil)
	made := agent.CloneResult{From: from.Name}
	rule, b := decide.Source(decide.SourceView{State: p.sources.State(), Group: from.Group, Asked: up.Method.RequestedSource, Failed: p.badBackup})
	p.log.Info("source of the clone chosen", "from", rule.Then, "rule", rule.ID, "reason", rule.Name)
	if rule.Then == decide.SourceBackup {
		err := p.cloneBackup(ctx, up, b, how.IsPrefix)
		if err == nil {
			p.cloned.Store(&agent.CloneResult{At: time.Now(), From: "backup " + b.Label})
		}
		if !errors.Is(err, rebuild.ErrFromBackup) || ctx.Err() != nil || p.sources.group().Lease.Epoch != epoch {
			return err
		}
		p.log.Warn("the clone from a backup failed: cloning from a member", "backup", b.Label, "from", from.Name, "error", err)
		p.badBackup, up.Method.RequestedSource, made.Fallback = b.Label, decide.SourceMember, "backup "+b.Label+" failed: "+err.Error()
	}
	if err := p.m.Cloner.Clone(ctx, up, how.IsPrefix, p.copying); err != nil {
		return err
	}
	made.At = time.Now()
	p.cloned.Store(&made)
	return nil
}

func (p *Postgres) cloneBackup(ctx context.Context, up rebuild.Source, b fsm.Backup, prefix bool) error {
	octx, cancel := context.WithTimeout(ctx, backupPatience)
	defer cancel()
	past, err := p.sources.Open(octx, b)
	if err != nil {
		return fmt.Errorf("%w: %w", rebuild.ErrFromBackup, err)
	}
	up.Method.Backup = &rebuild.CloneBackup{Spec: past, StallTimeout: backupPatience, Archived: func() (fsm.Archived, error) {
		g := p.sources.group()
		if g.Lease.Epoch != up.Epoch {
			return fsm.Archived{}, errors.New("the group has another primary by now")
		}
		if why := p.sources.State().Nodes[g.Lease.Holder].Report.ArchiveError(); why != "" {
			return fsm.Archived{}, errors.New(why)
		}
		return g.Archived, nil
	}}
	return p.m.Cloner.Clone(ctx, up, prefix, p.copying)
}

func (p *Postgres) copying(done, total int64) { p.copied.Store(&[2]int64{done, total}) }

// LastClone is the last clone that this agent has finished; nil: none.
func (p *Postgres) LastClone() *agent.CloneResult { return p.cloned.Load() }

// CheckCloneSpace reports why a clone of the node could not be made now, before anything is touched.
func (p *Postgres) CheckCloneSpace(ctx context.Context, from fsm.Node, how agent.CloneOptions) error {
	up, err := p.cloneSource(from, fsm.Epoch{}, how)
	if err != nil {
		return err
	}
	return p.m.Cloner.CheckSpace(ctx, up)
}

func (p *Postgres) cloneSource(from fsm.Node, epoch fsm.Epoch, how agent.CloneOptions) (rebuild.Source, error) {
	s := p.sources.State()
	upstream, err1 := p.source(from, epoch)
	primary, err2 := p.source(s.Nodes[cmp.Or(s.Groups[from.Group].Lease.Holder, from.ID)], epoch)
	primary.Slot = pgconf.SlotName(p.sources.Self)
	up := rebuild.Source{Upstream: upstream}
	up.Method = rebuild.CloneMethod{Primary: &primary, RequestedSource: how.Source, MaxRate: s.Cluster.Settings.ReplicaMaxRate}
	switch {
	case how.OneCopy:
		up.Method.OneCopy = datadir.DeleteFirst
	case how.IsPrefix && s.Cluster.Settings.ReplicaOneCopy:
		up.Method.OneCopy = datadir.DeleteIfShort
	}
	return up, errors.Join(err1, err2)
}
