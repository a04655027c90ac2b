package upgradeops

import (
	"cmp"
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/progress"
	"matriarch/pgmanager/convert"
)

const (
	// relinkOverhead is about how long a standby with small catalogs takes to reuse its files, and to start.
	relinkOverhead = 3 * time.Second
	// deltaRate is the assumed speed, in bytes per second, at which a standby fetches the delta. It is below
	// AssumedRate, because each request waits for the previous answer.
	deltaRate = AssumedRate / 4
)

// estimateRelink returns how long a standby takes to fetch and to unpack the delta that a rehearsal has measured.
// Unpacking and syncing the files is assumed to take as long as compressing them.
func estimateRelink(rehearsal convert.Findings) time.Duration {
	transfer := time.Duration(rehearsal.DeltaSize/deltaRate) * time.Second
	return (relinkOverhead + transfer + rehearsal.DeltaTime).Round(time.Second)
}

// planStandbys records whether a group's first commit waits for a standby, and whether that standby needs a clone. The
// argument cloneReasons has what the standbys have found in their own checks.
func (p *GroupPlan) planStandbys(s *fsm.State, primary fsm.NodeID, cloneReasons map[fsm.NodeID]string) {
	p.AwaitsStandby = p.Group.IsStrict() || s.WouldAwaitStandby(p.Group, primary)
	p.AwaitsRelink = !p.Group.StrictOff && p.Group.Mode != fsm.Off
	missing := 1
	if p.Group.IsStrict() {
		missing = p.Group.RequiredStandbys()
	}
	for _, n := range s.Members(p.Group.ID) {
		switch reason := cmp.Or(explainMissedShutdown(s, n), cloneReasons[n.ID]); {
		case n.ID == primary:
		case reason != "":
			p.Warnings = append(p.Warnings, n.Name+": the standby will be cloned, because "+reason)
		case !s.EffectiveTags(n).NoSync:
			missing--
		}
	}
	p.NeedsClone = missing > 0
}

// explainMissedShutdown says why a standby will not replay its primary's shutdown checkpoint in time, or returns "".
func explainMissedShutdown(s *fsm.State, n fsm.Node) string {
	switch {
	case n.Report.Delay != "":
		return "its replay is delayed"
	case s.IsHeld(n) || n.Report.State != fsm.StateStreaming:
		return "it does not stream"
	}
	return ""
}

// EstimateStandbyWait returns how long the group's first commit on the new version would wait for a standby.
func (p GroupPlan) EstimateStandbyWait() time.Duration {
	switch {
	case p.NeedsClone && p.AwaitsStandby:
		return p.CloneTime
	case p.NeedsClone || !p.AwaitsRelink:
		return 0
	case p.Group.IsStrict() && p.Group.RequiredStandbys() > 1: // The other standbys wait for the first one.
		return 2 * p.RelinkTime
	}
	return p.RelinkTime
}

// DescribeStandbys says how the group gets a standby again, and what its commits do until then.
func (p GroupPlan) DescribeStandbys(label fsm.GroupLabel) string {
	clone := fmt.Sprintf("about %s, until %s are cloned", fsm.FormatDuration(p.CloneTime), progress.Size(p.Size))
	set := "matriarch config set" + label.Flag()
	switch {
	case p.AwaitsStandby && p.NeedsClone:
		return fmt.Sprintf("Commits%s wait for a standby for %s. To commit on one host meanwhile: %s strict=false",
			label.In(), clone, set)
	case p.AwaitsStandby:
		return fmt.Sprintf("The first commit%s has a standby, which reuses its own files. If no standby can, commits "+
			"wait for %s.", label.In(), clone)
	case p.NeedsClone:
		return fmt.Sprintf("Writes%s have no second copy for %s. To make commits wait instead: %s strict=true",
			label.In(), clone, set)
	case p.AwaitsRelink:
		return fmt.Sprintf("The first commit%s has a standby, which reuses its own files. If it cannot, writes have "+
			"no second copy for %s. To make commits wait instead: %s strict=true", label.In(), clone, set)
	}
	return fmt.Sprintf("Writes%s have no second copy for about %s, until a standby has reused its own files. To make "+
		"commits wait instead: %s strict=true", label.In(), fsm.FormatDuration(p.RelinkTime), set)
}
