package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// ReinitRequest asks a node to be cloned anew.
type ReinitRequest struct {
	From       fsm.NodeID `json:"from,omitempty"` // empty: a backup or the primary, by replica_sources
	FromBackup bool       `json:"from_backup,omitempty"`
	OneCopy    bool       `json:"one_copy,omitempty"`
}

// Options are those that the request sets.
func (r ReinitRequest) Options() CloneOptions {
	how := CloneOptions{OneCopy: r.OneCopy}
	switch {
	case r.FromBackup:
		how.Source = decide.SourceBackup
	case r.From != "":
		how.Source = decide.SourceMember
	}
	return how
}

// CloneOptions say how a data directory is replaced.
type CloneOptions struct {
	IsPrefix bool   // the primary has all of the old one
	OneCopy  bool   // the old one is deleted first
	Source   string // in place of the setting replica_sources
}

// CloneResult tells of a finished clone.
type CloneResult struct {
	At       time.Time `json:"at"`
	From     string    `json:"from"`               // a member's name, or "backup" and a label
	Fallback string    `json:"fallback,omitempty"` // why the backup that was chosen did not serve
}

type reinitCall struct {
	request ReinitRequest
	reply   chan error
}

// Reinit clones this standby anew. It returns when the work is on its way, or
// why it cannot be. Once begun it is carried on after a restart of the agent, by the rules. It ends when it fails, or when an election needs the old
// data before the new is complete: that is then started again.
func (a *Agent) Reinit(ctx context.Context, req ReinitRequest) error {
	return patient(ctx, func() error {
		c := reinitCall{req, make(chan error, 1)}
		select {
		case a.reinits <- c:
			return <-c.reply
		case <-ctx.Done():
			return fmt.Errorf("reinit: %w", ctx.Err())
		}
	})
}

// reinit runs in the loop.
func (a *Agent) reinit(ctx context.Context, req ReinitRequest) error {
	s := a.cfg.Control.State()
	r := a.roster(s)
	src, err := ResolveCloneSource(s, a.cfg.Self, req.From)
	if err != nil {
		return err
	}
	st := a.sentinel.get()
	switch {
	case a.maintained():
		return errMaintained
	case a.job != nil:
		return busyError{a.job.name}
	case st.Primary:
		return errors.New("it is a primary: switch over first")
	}
	local, err := a.cfg.Postgres.Local()
	switch {
	case err != nil:
		return err
	case local.Unmanaged:
		return errors.New("a PostgreSQL runs here that matriarch did not start: stop it first")
	}
	epoch := r.Group.Epoch
	// Whatever streams under this epoch came from its primary, and so did all of a standby that follows it and finds the WAL gone.
	how, pg := req.Options(), a.obs.PG
	how.IsPrefix = a.obs.Conf.Epoch == epoch && (pg.Streaming && local.LineageOf(pg.Timeline) == epoch || pg.WALRemoved && a.obs.Conf.Upstream != "")
	if how.OneCopy && !how.IsPrefix && local.HasData {
		return errors.New("it does not follow the primary, so its data directory may have writes that no other node has: stop its agent, move or delete the directory yourself, and start the agent")
	}
	a.start(ctx, cloning, quick, longTimeout, func(ctx context.Context) error {
		if err := a.still(ctx, r, epoch); err != nil {
			return err
		}
		if st.Postmaster != 0 {
			if err := a.stop(ctx); err != nil {
				return err
			}
		}
		return a.cfg.Postgres.Clone(ctx, src, epoch, r.Group.Lineage(), how)
	})
	return nil
}

// ResolveCloneSource checks that node self may be cloned anew from the given node; empty: from the primary.
func ResolveCloneSource(s *fsm.State, self, from fsm.NodeID) (fsm.Node, error) {
	me := s.Nodes[self]
	g := s.Groups[me.Group]
	if from == "" {
		from = g.Lease.Holder
	}
	src, ok := s.Nodes[from]
	switch {
	case g.Lease.Holder == self:
		return src, errors.New("it is the primary of its group: switch over first")
	case !g.Opened():
		return src, fmt.Errorf("group %d has no open primary: its data may be the last copy", me.Group)
	case !ok || src.Group != me.Group:
		return src, errors.New("the source is not a member of its group")
	case from == self:
		return src, errors.New("a node cannot be cloned from itself")
	case from != g.Lease.Holder && !src.Report.StreamsIn(g.Epoch):
		return src, fmt.Errorf("%s does not stream from the primary: take another source", src.Name)
	}
	return src, nil
}
