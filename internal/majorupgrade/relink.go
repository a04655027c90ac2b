package majorupgrade

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/convert"
	"matriarch/transport"
)

// deltaTimeout is how long a standby repeats a request for a part of the delta to a primary that does not answer.
const deltaTimeout = 30 * time.Second

// Relink implements agent.Converter.
func (j *Job) Relink(ctx context.Context, s *fsm.State, claim func() error) error {
	g := s.Groups[j.Env.Group()]
	if len(g.Grants) == 0 || g.Grants[0].Timeline != 1 {
		return errors.New("the cluster state no longer has the first timeline of the new version")
	}
	source, isMember := s.Nodes[g.Grants[0].Holder]
	if !isMember {
		return errors.New("the converted node was removed")
	}
	// The requests need a goroutine of their own, because the reader has the rights of PostgreSQL's account.
	fetchCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	delta, sink := io.Pipe()
	defer delta.Close()
	go func() { sink.CloseWithError(j.fetchDelta(fetchCtx, source, sink)) }()
	target := convert.RelinkTarget{Major: s.Cluster.UpgradedTo, SystemID: g.SystemID, Former: g.Former, Claim: claim}
	return j.Converter.Relink(ctx, target, delta)
}

// fetchDelta copies the delta of the converted node. It does not wait for that node while another primary may be
// waiting for this standby.
func (j *Job) fetchDelta(ctx context.Context, source fsm.Node, to io.Writer) error {
	for offset, answeredAt := int64(0), time.Now(); ; {
		chunk, err := ReadDelta.Send(ctx, j.Env.Router, source, offset)
		_, isRefusal := errors.AsType[*transport.Error](err)
		g := j.Env.GroupState()
		mayRetry := err != nil && !isRefusal && (g.Lease.Holder == source.ID || g.IsOpen())
		switch {
		case mayRetry && time.Since(answeredAt) < deltaTimeout && poll.Sleep(ctx, poll.Interval):
			continue
		case mayRetry:
			return fmt.Errorf("could not fetch the new catalogs from %s: %w: %s", source.Name,
				agent.ErrDeltaUnavailable, err.Error()) // A timeout of the request is no timeout of the job.
		case err != nil:
			return fmt.Errorf("could not fetch the new catalogs from %s: %w", source.Name, err)
		case len(chunk) == 0:
			return nil
		}
		if _, err := to.Write(chunk); err != nil {
			return err
		}
		offset += int64(len(chunk))
		answeredAt = time.Now()
	}
}

// awaitsRelink reports whether this node is a running standby whose primary is being converted.
func (j *Job) awaitsRelink(s *fsm.State) bool {
	u, self := s.Cluster.Upgrade, s.Nodes[j.Env.Self.NodeID]
	return u.Phase == fsm.UpgradeConverting && !u.OfStandby && u.Groups[self.Group].Node != self.ID &&
		self.Report.Role == fsm.RoleStandby
}

// createRestartpoint writes the standby's dirty buffers while its primary is converted. Its shutdown then does not
// delay the first commit, and a crash does not cost it a clone.
func (j *Job) createRestartpoint(ctx context.Context) error {
	ctx, cancel := poll.While(ctx, func() bool { return j.awaitsRelink(j.Env.State()) })
	defer cancel()
	if err := j.PG.Checkpointer.Run(ctx); ctx.Err() == nil {
		return err
	}
	return nil
}

// isDeltaObsolete reports whether no upgrade is running, and every member of the group has the current version.
func isDeltaObsolete(s *fsm.State, group fsm.GroupID) bool {
	mayBeOld := func(n fsm.Node) bool { return n.Report.PGVersion/10000 != s.MajorVersion(group) }
	return !s.Cluster.Upgrade.IsRunning() && !slices.ContainsFunc(s.Members(group), mayBeOld)
}

// checkStandby fills in the part of a check's result that concerns the relinking of standbys.
func (j *Job) checkStandby(ctx context.Context, req CheckRequest, res *CheckResult) {
	if j.Env.IsPrimary(j.Env.State()) {
		control, err := j.PG.Host.ControlData(ctx)
		res.Object(err)
		res.HasChecksums = control.Checksums
	} else if err := j.Converter.CheckRelinkable(ctx, req.HasChecksums); err != nil {
		res.CloneReason = err.Error()
	}
}
