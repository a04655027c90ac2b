package fsm

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

func init() {
	register(refuseBadText, UpgradeBegin{}, UpgradeAdvance{}, UpgradeClaim{})
	register(sanitizeText, UpgradeFail{})
}

// UpgradePhase is a step of a major upgrade of PostgreSQL (design/backups.md#major-upgrades).
type UpgradePhase string

// These are the phases of a major upgrade, in their order. The upgrade becomes final when UpgradeConverting ends.
const (
	UpgradePreparing  UpgradePhase = "preparing"  // Each primary creates an empty data directory of the new version.
	UpgradePausing    UpgradePhase = "pausing"    // The Raft leader makes the proxies' and Citus' clients wait.
	UpgradeStopping   UpgradePhase = "stopping"   // Each primary stops, and verifies that a standby has all its WAL.
	UpgradeConverting UpgradePhase = "converting" // Each former primary runs pg_upgrade.
	UpgradeAnalyzing  UpgradePhase = "analyzing"  // The new version serves clients, and collects statistics.
	UpgradeFinished   UpgradePhase = "finished"
	UpgradeAborted    UpgradePhase = "aborted"
)

// UpgradeOptions are the operator's choices for a major upgrade.
type UpgradeOptions struct {
	To        int  `json:"to"`                   // To is the new major version.
	DropSlots bool `json:"drop_slots,omitempty"` // DropSlots accepts losing logical slots with unread changes.
	// TrustOwners accepts that restoring the schema may run the code of ordinary roles as the superuser.
	TrustOwners bool `json:"trust_owners,omitempty"`
	// OneCopy accepts that a node deletes its data from before the upgrade, if a clone would not fit beside that data.
	OneCopy bool `json:"one_copy,omitempty"`
	// MaxPause is the longest estimated pause that the operator accepts. With 0, the proxies hold no session.
	MaxPause time.Duration `json:"max_pause,omitempty" since:"4"`
}

// MajorUpgrade is the running or last major upgrade of PostgreSQL.
type MajorUpgrade struct {
	UpgradeOptions

	ID     string                 `json:"id"`
	By     Author                 `json:"by"`
	At     time.Time              `json:"at"`
	Phase  UpgradePhase           `json:"phase"`
	Groups map[GroupID]Conversion `json:"groups"`
	// OfStandby means that one standby converts its old data, because its group has lost the upgraded primary.
	OfStandby  bool       `json:"of_standby,omitempty"`
	OldBackups OldBackups `json:"old_backups,omitzero"` // OldBackups is zero if backups were off.
	// Failure says why the upgrade was aborted, or why a finished upgrade could not collect statistics.
	Failure Reason `json:"failure,omitzero"`
	// HasOrderedStop means that an upgrade with a MaxPause has reached UpgradeStopping.
	HasOrderedStop bool `json:"has_ordered_stop,omitempty" since:"4"`
	// AwaitsResume keeps the proxies' clients from all groups of a Citus cluster, until UpgradeResuming is reported.
	AwaitsResume bool `json:"awaits_resume,omitempty" since:"4"`
}

// OldBackups says how to restore the cluster as it was shortly before a major upgrade.
type OldBackups struct {
	Names   string `json:"names"` // Names has the format of the setting backup_name.
	Point   string `json:"point"`
	Version int    `json:"version"`
}

// Conversion is one group's part in a major upgrade.
type Conversion struct {
	Node      NodeID       `json:"node"`                // Node converts its data directory.
	Epoch     Epoch        `json:"epoch"`               // Epoch is the group's epoch when the upgrade began.
	Completed UpgradePhase `json:"completed,omitempty"` // Completed is the last phase that Node has completed.
	Target    NewCluster   `json:"target,omitzero"`
	// Successor is the epoch of the primary on which the paused sessions continue.
	Successor Epoch `json:"successor,omitzero" since:"4"`
}

// NewCluster describes the empty database cluster into which pg_upgrade moves a group's data.
type NewCluster struct {
	SystemID string   `json:"system_id"`
	InitDB   []string `json:"initdb"` // InitDB has the options with which initdb matches the old cluster.
}

// FormerData describes a group's data before its last major upgrade. Standbys have that data until they are
// relinked or cloned.
type FormerData struct {
	SystemID string         `json:"system_id"`
	Shutdown *CleanShutdown `json:"shutdown"`
	InitDB   []string       `json:"initdb"`   // See NewCluster.InitDB.
	Timeline Timeline       `json:"timeline"` // Timeline is the highest number that the group had used.
	// AwaitsFirstStandby means that no standby has followed the upgraded primary yet.
	AwaitsFirstStandby bool `json:"awaits_clone,omitempty"`
	// MayRelink means that a standby first tries to reuse its own files, and is cloned only if that fails.
	MayRelink bool `json:"may_relink,omitempty" since:"4"`
	// ClaimedBy is the standby that has given up its old data before any standby followed the upgraded primary.
	ClaimedBy NodeID `json:"claimed_by,omitempty" since:"4"`
}

// relinkProtocol is the protocol version from which standbys are relinked after a major upgrade.
const relinkProtocol = 4

// IsRunning reports whether the upgrade has begun, and is neither final nor aborted.
func (u MajorUpgrade) IsRunning() bool {
	return u.Phase == UpgradePreparing || u.Phase == UpgradePausing || u.hasStoppedWrites()
}

func (u MajorUpgrade) hasStoppedWrites() bool {
	return u.Phase == UpgradeStopping || u.Phase == UpgradeConverting
}

// StopsGroup reports whether the group's primary must stop, and no other may be elected.
func (u MajorUpgrade) StopsGroup(g GroupID) bool {
	_, takesPart := u.Groups[g]
	return takesPart && u.hasStoppedWrites()
}

// Awaits reports whether the node converts its group's data, and has yet to complete the current phase.
func (u MajorUpgrade) Awaits(n Node) bool {
	part := u.Groups[n.Group]
	return u.IsRunning() && part.Node == n.ID && part.Completed != u.Phase
}

// AwaitsStatistics reports whether the upgrade is final, and the group's primary has yet to collect statistics.
func (u MajorUpgrade) AwaitsStatistics(g GroupID) bool {
	part, takesPart := u.Groups[g]
	return u.Phase == UpgradeAnalyzing && takesPart && part.Completed != UpgradeAnalyzing
}

// recordFirstStandby clears FormerData.AwaitsFirstStandby if the report shows that the node follows the upgraded
// primary.
func recordFirstStandby(e transition, n Node, r Report) {
	g := e.Groups[n.Group]
	if g.Former.AwaitsFirstStandby && r.IsFollowing() && r.Epoch == g.Epoch && n.ID != g.LastHolder {
		g.Former.AwaitsFirstStandby = false
		g.Former.ClaimedBy = ""
		e.Groups = cloneWith(e.Groups, g.ID, g)
	}
}

// MustKeepFormerData reports whether a standby is its group's way back after a major upgrade, because another member
// has given up its old data and does not follow the primary yet.
func (s *State) MustKeepFormerData(g Group, standby NodeID) bool {
	return g.Former.ClaimedBy != standby && s.IsMember(g.Former.ClaimedBy, g.ID)
}

// UpgradeClaim is the command that a standby commits before it gives up its data from before a major upgrade. It
// succeeds for only one member of a group, until a standby follows the upgraded primary.
type UpgradeClaim struct {
	Node NodeID `json:"node"`
}

// Kind implements Command.
func (UpgradeClaim) Kind() string { return "upgrade_claim" }

func (UpgradeClaim) since() int { return relinkProtocol }

func (c UpgradeClaim) apply(e transition) Result {
	g := e.Groups[e.Nodes[c.Node].Group]
	switch {
	case !e.IsMember(c.Node, g.ID):
		return refuse("node %s is not a member of a group", e.Name(c.Node))
	case e.MustKeepFormerData(g, c.Node):
		return refuse("node %s must keep its old data until %s streams", e.Name(c.Node), e.Name(g.Former.ClaimedBy))
	case !g.Former.AwaitsFirstStandby:
		return done
	}
	g.Former.ClaimedBy = c.Node
	return e.store(g)
}

// RepositoryPrefix returns the beginning of the groups' names in the backup repository after this upgrade. New names
// keep the old backups out of retention, and each attempt has new system identifiers.
func (u MajorUpgrade) RepositoryPrefix() string { return fmt.Sprintf("pg%d-%s-", u.To, u.ID) }

// HasOpenedSinceUpgrade reports whether clients may have written to the group since its last major upgrade.
func (g Group) HasOpenedSinceUpgrade() bool {
	return g.Sync.Unknown || g.Former.Shutdown != nil && g.Former.Shutdown.Epoch.Less(g.Sync.Confirmed)
}

// MajorVersion returns the major version of a group's data, or 0 if it is unknown.
func (s *State) MajorVersion(g GroupID) int {
	major := s.Cluster.UpgradedTo
	for _, n := range s.Members(g) {
		major = cmp.Or(major, n.Report.PGVersion/10000)
	}
	return major
}

// UpgradeBegin is the command that starts a major upgrade of all groups, or the conversion of one standby.
type UpgradeBegin struct {
	UpgradeOptions

	ID string `json:"id"`
	By Author `json:"by"`
	// Standby, if set, converts its old data to the version of the last upgrade.
	Standby    NodeID `json:"standby,omitempty"`
	AcceptLoss bool   `json:"accept_loss,omitempty"`
}

// Kind implements Command.
func (UpgradeBegin) Kind() string { return "upgrade_begin" }

// PointName returns the name of the restore point that marks the end of the old version.
func (c UpgradeBegin) PointName() string { return "upgrade-" + c.ID }

// upgradeID restricts an upgrade's ID, which becomes part of directory names in the backup repository.
var upgradeID = regexp.MustCompile(`^[a-z0-9]{1,16}$`)

func (c UpgradeBegin) apply(e transition) Result {
	if !upgradeID.MatchString(c.ID) || c.ID == e.Cluster.Upgrade.ID {
		return refuse("invalid upgrade ID %q", c.ID)
	}
	if refusals := c.listRefusals(e.State); len(refusals) > 0 {
		return refusals[0]
	}
	u := MajorUpgrade{ID: c.ID, UpgradeOptions: c.UpgradeOptions, By: c.By, At: e.at, Groups: map[GroupID]Conversion{}}
	if c.Standby == "" {
		if _, exists := e.PointNamed(c.PointName()); exists {
			u.OldBackups = OldBackups{Names: e.JoinRepositoryNames(), Point: c.PointName(), Version: e.MajorVersion(0)}
		}
		for id, g := range e.Groups {
			u.Groups[id] = Conversion{Node: g.Lease.Holder, Epoch: g.Epoch}
		}
	} else {
		g := e.Groups[e.Nodes[c.Standby].Group]
		u.Groups[g.ID] = Conversion{Node: c.Standby, Epoch: g.Epoch}
		// The same data has passed the checks of the last upgrade.
		u.UpgradeOptions = UpgradeOptions{
			To: e.Cluster.UpgradedTo, DropSlots: true, TrustOwners: true, OneCopy: e.Cluster.Upgrade.OneCopy,
		}
		u.OfStandby = true
		u.OldBackups = e.Cluster.Upgrade.OldBackups
	}
	e.Cluster.Upgrade = u
	return enterUpgradePhase(e, UpgradePreparing)
}

// listRefusals returns a refusal for each precondition of the command that the cluster does not meet.
func (c UpgradeBegin) listRefusals(s *State) []Result {
	if c.Standby != "" {
		n := s.Nodes[c.Standby]
		return onlyRefusals(append(s.CheckStart(ActivityConversion, n.Group), c.checkStandby(s, n)))
	}
	all := s.CheckStart(ActivityMajorUpgrade, NoGroup)
	if s.Cluster.Takeover.Stage == TakeoverBegun {
		all = append(all, refuse("the takeover from Patroni is not finished"))
	}
	for _, id := range s.GroupIDs() {
		switch g := s.Groups[id]; {
		case !g.IsSyncEstablished() || g.Lease.Revoked:
			all = append(all, refuse("%s has no primary that accepts writes", s.Label(id)))
		case s.MajorVersion(id) >= c.To:
			all = append(all, refuse("%s already runs PostgreSQL %d", s.Label(id), s.MajorVersion(id)))
		case !slices.ContainsFunc(s.ElectableStandbys(g), func(n Node) bool { return n.Report.StreamsIn(g.Epoch) }):
			all = append(all, refuse("%s has no streaming standby that could take over if the upgrade fails:"+
				"\nHINT: add one", s.Label(id)))
		}
	}
	return all
}

// ElectableStandbys returns the members, other than the last primary, that may be granted the group's lease.
func (s *State) ElectableStandbys(g Group) []Node {
	return slices.DeleteFunc(s.Members(g.ID), func(n Node) bool {
		return n.ID == g.LastHolder || s.EffectiveTags(n).NoFailover || !g.MayHoldLease(n.ID)
	})
}

func (c UpgradeBegin) checkStandby(s *State, n Node) Result {
	switch g := s.Groups[n.Group]; {
	case g.Former.SystemID == "" || g.Lost:
		return refuse("node %s has no data from before a major upgrade", s.Name(c.Standby))
	case g.HasHolder():
		return refuse("node %s still holds the lease%s", s.Name(g.Lease.Holder), s.Label(g.ID).Of())
	case !slices.ContainsFunc(s.ElectableStandbys(g), func(m Node) bool { return m.ID == c.Standby }):
		return refuse("node %s is not a standby that may become primary", s.Name(c.Standby))
	case g.HasOpenedSinceUpgrade() && !c.AcceptLoss:
		return refuse("%s would lose its writes since the upgrade:\nHINT: start %s, or use --accept-data-loss",
			s.Label(g.ID), strings.Join(s.ListUpgradedCopies(g), " or "))
	}
	return done
}

// ListUpgradedCopies returns the names of a group's last primary and of its synchronous standbys. They cannot be
// removed while the group has no primary, so it is UpgradeBegin.AcceptLoss that gives up their data.
func (s *State) ListUpgradedCopies(g Group) []string {
	names := []string{s.Name(g.LastHolder)}
	for _, n := range s.Members(g.ID) {
		if n.ID != g.LastHolder && g.MayHaveOnlyCopy(n.ID) {
			names = append(names, n.Name)
		}
	}
	return names
}

func enterUpgradePhase(e transition, phase UpgradePhase) Result {
	u := &e.Cluster.Upgrade
	u.Phase = phase
	for id := range u.Groups {
		e.record(e.Groups[id], Event{
			Kind: EventUpgrade, Subject: string(phase), Number: uint64(u.To), By: u.By, Reason: u.Failure,
		})
	}
	return done
}

// UpgradeAdvance is the command that reports the completion of a phase of a major upgrade. UpgradePausing is
// reported once, and so is UpgradeAnalyzing in protocol 1. Each other phase ends when all groups have reported it.
type UpgradeAdvance struct {
	ID     string       `json:"id"`
	Phase  UpgradePhase `json:"phase"`
	Group  GroupID      `json:"group"`
	Target NewCluster   `json:"target,omitzero"` // Target is the result of UpgradePreparing.
}

// Kind implements Command.
func (UpgradeAdvance) Kind() string { return "upgrade_advance" }

func (c UpgradeAdvance) apply(e transition) Result {
	u := &e.Cluster.Upgrade
	part, takesPart := u.Groups[c.Group]
	g := e.Groups[c.Group]
	switch {
	case u.ID == c.ID && c.Phase == UpgradeResuming && !u.IsRunning():
		u.AwaitsResume = false
		return done
	case u.ID != c.ID || u.Phase != c.Phase:
		return refuse("upgrade %s is not in phase %s", c.ID, c.Phase)
	case c.Phase == UpgradeAnalyzing && e.Cluster.ActiveProtocol < 2:
		return enterUpgradePhase(e, UpgradeFinished)
	case c.Phase == UpgradePausing:
		return stopForUpgrade(e)
	case u.AwaitsStatistics(c.Group):
	case !takesPart || !u.Awaits(e.Nodes[part.Node]):
		return refuse("the upgrade does not wait for %s", e.Label(c.Group))
	case c.Phase == UpgradePreparing:
		part.Target = c.Target
	case g.HasHolder() || !u.OfStandby && (g.Shutdown == nil || g.Shutdown.Epoch != part.Epoch):
		return abortUpgrade(e, ReasonUpgradeUncleanStop.With(e.Name(part.Node)))
	}
	part.Completed = c.Phase
	u.Groups = cloneWith(u.Groups, c.Group, part)
	for _, other := range u.Groups {
		if other.Completed != c.Phase {
			return done
		}
	}
	switch {
	case c.Phase == UpgradeAnalyzing:
		return enterUpgradePhase(e, UpgradeFinished)
	case c.Phase == UpgradeConverting:
		return makeUpgradeFinal(e)
	case c.Phase == UpgradeStopping:
		return enterUpgradePhase(e, UpgradeConverting)
	case u.MaxPause > 0 || e.Cluster.Settings.Citus && !u.OfStandby:
		return enterUpgradePhase(e, UpgradePausing)
	}
	return stopForUpgrade(e)
}

// stopForUpgrade makes the primaries stop, unless a group has had an election since the upgrade began.
func stopForUpgrade(e transition) Result {
	for _, id := range e.GroupIDs() {
		if part, takesPart := e.Cluster.Upgrade.Groups[id]; takesPart && e.Groups[id].Epoch != part.Epoch {
			return abortUpgrade(e, ReasonUpgradeOvertaken.With(e.Name(e.Groups[id].LastHolder)))
		}
	}
	u := &e.Cluster.Upgrade
	u.HasOrderedStop = u.MaxPause > 0
	u.AwaitsResume = u.HasOrderedStop && len(u.Groups) > 1
	return enterUpgradePhase(e, UpgradeStopping)
}

// makeUpgradeFinal gives each group the identity of its converted data directory. Only the node with that directory
// can then be elected. The directory's timeline 1 gets an epoch of its own, in which there is no lease.
func makeUpgradeFinal(e transition) Result {
	u := e.Cluster.Upgrade
	for id, part := range u.Groups {
		g := e.Groups[id]
		if !u.OfStandby {
			g.Former = FormerData{SystemID: g.SystemID, Shutdown: g.Shutdown, InitDB: part.Target.InitDB}
		}
		g.Former.Timeline = slices.Max(append([]Timeline{g.Former.Timeline}, g.Backups.Foreign...))
		for _, grant := range g.Grants {
			g.Former.Timeline = max(g.Former.Timeline, grant.Timeline)
		}
		g.Former.AwaitsFirstStandby = e.Cluster.ActiveProtocol >= 2
		g.Former.ClaimedBy = ""
		g.Former.MayRelink = e.Cluster.ActiveProtocol >= relinkProtocol
		g.AwaitsStandby = g.Former.MayRelink && e.WouldAwaitStandby(g, part.Node)
		g.SystemID = part.Target.SystemID
		var kept []HostNeed // The conversion gives the collations other OIDs, but rebuilds no index.
		for _, need := range g.Host.Needs {
			if need.Kind == NeedIndexOrder {
				kept = append(kept, need)
			}
		}
		g.Host.Needs = kept
		g.LastHolder = part.Node
		g.Epoch = Epoch{Inc: max(e.Cluster.Incarnation, g.Epoch.Inc), N: g.Epoch.N + 1}
		g.Grants = []Grant{{Epoch: g.Epoch, Holder: part.Node, Timeline: 1}}
		g.Sync = SyncState{Sets: []SyncSet{{}}, Confirmed: g.Sync.Confirmed}
		g.Shutdown = nil
		g.Eligible = nil
		g.Op = nil
		g.Archived = Archived{}
		g.PastRestores = nil
		e.Groups[id] = g
	}
	e.Cluster.UpgradedTo = u.To
	e.Cluster.RepositoryPrefix = u.RepositoryPrefix()
	resetBackupState(e)
	return enterUpgradePhase(e, UpgradeAnalyzing)
}

// UpgradeFail is the command that aborts a major upgrade which is not final yet.
type UpgradeFail struct {
	ID     string `json:"id"`
	Reason Reason `json:"reason"`
	// InAnalyze instead records that a final upgrade could not collect the statistics of Group.
	InAnalyze bool    `json:"in_analyze,omitempty"`
	Group     GroupID `json:"group,omitempty"`
}

// Kind implements Command.
func (UpgradeFail) Kind() string { return "upgrade_fail" }

func (c UpgradeFail) apply(e transition) Result {
	switch u := &e.Cluster.Upgrade; {
	case u.ID != c.ID:
	case u.IsRunning():
		return abortUpgrade(e, c.Reason)
	case c.InAnalyze && u.Phase == UpgradeAnalyzing && (e.Cluster.ActiveProtocol < 2 || u.AwaitsStatistics(c.Group)):
		u.Failure = c.Reason
		return UpgradeAdvance{ID: u.ID, Phase: u.Phase, Group: c.Group}.apply(e)
	}
	return refuse("no upgrade of PostgreSQL can be aborted: the last one has ended, or is final")
}

// abortUpgrade lets the groups elect primaries of the old version. A conversion makes the last primary's data
// unusable, so it is followed by a failover, even if automatic_failover is off.
func abortUpgrade(e transition, why Reason) Result {
	u := e.Cluster.Upgrade
	e.Cluster.Upgrade.Failure = why
	enterUpgradePhase(e, UpgradeAborted)
	if u.Phase == UpgradeConverting && !u.OfStandby {
		for _, id := range e.GroupIDs() {
			beginOperation(e, e.Groups[id], Operation{ID: u.OperationID(), Kind: Failover, By: u.By, At: e.at})
		}
	}
	return done
}

// checkUpgradeAllows refuses the commands that would invalidate the checks of a running major upgrade, or give a
// group a primary while its data is converted.
func (s *State) checkUpgradeAllows(c Command) Result {
	switch c := c.(type) {
	case GrantLease:
		if !s.Cluster.Upgrade.StopsGroup(c.Group) {
			return done
		}
	case Join, NodeRemove, ConfigChange, SettingsPut, GroupSet, ParametersPut, SlotPut:
	default:
		return done
	}
	return s.checkNotRunning(ActivityMajorUpgrade, Group{})
}
