package view

import "slices"

// ProblemCode identifies a kind of problem, such as "no-primary". Alerts and scripts match on these codes.
type ProblemCode string

// These are the codes that the program refers to by name. The table ProblemKinds lists all codes.
const (
	ProblemNoLeader   ProblemCode = "no-leader"
	ProblemStaleState ProblemCode = "old-picture"
	ProblemReadOnly   ProblemCode = "read-only"

	problemPrimaryChanged     ProblemCode = "primary-changed"
	problemPrimarySilent      ProblemCode = "primary-silent"
	problemPrimaryUnhealthy   ProblemCode = "primary-unhealthy"
	problemPrimaryOpening     ProblemCode = "primary-opening"
	problemTwoPrimaries       ProblemCode = "two-primaries"
	problemSlowRaft           ProblemCode = "slow-raft"
	problemPrimaryFlaps       ProblemCode = "primary-flaps"
	problemSyncOverridden     ProblemCode = "sync-overridden"
	problemSlotUnsafe         ProblemCode = "slot-unsafe"
	problemNoBackup           ProblemCode = "no-backup"
	problemPaused             ProblemCode = "paused"
	problemMaintenance        ProblemCode = "maintenance"
	problemMaintenanceOverdue ProblemCode = "maintenance-overdue"
)

// ProblemKind holds the severity, the runbook and the default texts for all problems with one code. In Reaction and
// Next, {group} and {node} are placeholders for the problem's group and node. In Next, {runbook} is a placeholder for
// the command that shows the runbook.
type ProblemKind struct {
	Code     ProblemCode
	Grade    Grade
	Runbook  string
	Reaction string // completes "Matriarch ..."
	Next     NextStep
}

// NextStep is what the operator should do about a problem. Either part may be empty.
type NextStep struct {
	Advice  string
	Command string // a shell command that follows the advice
}

func (s NextStep) String() string {
	if s.Advice != "" && s.Command != "" {
		return s.Advice + ": " + s.Command
	}
	return s.Advice + s.Command
}

// ProblemKinds has every kind of problem, in the order in which status lists them: the most severe first, and a cause
// before its effects. Alerts and scripts rely on the codes, so a code never changes its meaning.
var ProblemKinds = []ProblemKind{
	{
		"superseded", Down, "lost-majority", "keeps PostgreSQL stopped on the nodes of the replaced cluster",
		NextStep{"join the node to the new cluster with the command in", "matriarch status"},
	},
	{
		ProblemNoLeader, Down, "lost-majority", "keeps trying to elect a Raft leader",
		NextStep{Advice: "start the voters that are down, or repair the network between them"},
	},
	{
		problemTwoPrimaries, Down, "maintenance", "stops no server during maintenance",
		NextStep{"stop one, and name the other", "matriarch maintenance end --group {group} --primary NODE"},
	},
	{
		"not-initialised", Down, "no-primary", "lets one member create the first data directory",
		NextStep{"if it lasts", "matriarch explain --group {group}"},
	},
	{
		"no-primary", Down, "no-primary", "elects a member that has every acknowledged commit",
		NextStep{"if it lasts", "matriarch explain --group {group}"},
	},
	{
		problemPrimarySilent, Down, "node-down", "fails over, at the latest when the lease ends",
		NextStep{Advice: "check the host of {node}"},
	},
	{
		"primary-stopped", Down, "maintenance", "starts no server during maintenance",
		NextStep{"start PostgreSQL, or", "matriarch maintenance end --group {group}"},
	},
	{
		"commits-wait", Down, "commits-wait", "lets commits wait until enough standbys confirm them",
		NextStep{"bring a standby back, or", "matriarch config set --group {group} strict=false"},
	},
	{
		problemPrimaryOpening, Down, "no-primary", "promotes {node} and connects its standbys",
		NextStep{"if it lasts", "matriarch explain {node}"},
	},
	{
		ProblemReadOnly, Down, "settings", "leaves the correction to you, and does not fail over",
		NextStep{"reset default_transaction_read_only with the command in", "matriarch status"},
	},
	{
		problemPrimaryUnhealthy, Down, "unhealthy-host", "hands the group over to a healthy standby",
		NextStep{"repair the host", "matriarch status {node}"},
	},

	{
		ProblemStaleState, Risk, "lost-majority", "shows this node's copy of the cluster state",
		NextStep{"on another host", "matriarch status"},
	},
	{
		"arbiter-leads", Risk, "lost-majority", "hands leadership over once another voter has caught up",
		NextStep{Advice: "start the voters that have a database"},
	},
	{
		"unfenced", Risk, "weak-fence", "stops that server as soon as the agent there runs",
		NextStep{Advice: "start matriarch on {node}, or stop PostgreSQL there"},
	},
	{
		"sync-unknown", Risk, "lost-majority", "records a new synchronous set",
		NextStep{"if it lasts", "matriarch explain --group {group}"},
	},
	{
		problemSyncOverridden, Risk, "node-does-not-stream",
		"restores the setting, and elects no standby until they catch up",
		NextStep{"if it lasts", "matriarch explain {node}"},
	},
	{
		"degraded", Risk, "node-does-not-stream", "makes each standby synchronous once it has caught up",
		NextStep{"bring the standbys back", "matriarch list --group {group}"},
	},
	{
		"node-silent", Risk, "node-down", "takes {node} back when it returns",
		NextStep{"on {node}", "systemctl status matriarch"},
	},
	{
		"node-unhealthy", Risk, "unhealthy-host", "prefers other members in a failover",
		NextStep{"repair the host", "matriarch status {node}"},
	},
	{
		"not-streaming", Risk, "node-does-not-stream", "starts, rewinds or clones {node} as needed",
		NextStep{Command: "matriarch explain {node}"},
	},
	{
		"proxy-exposes-trust", Risk, "access-rules", "keeps the line in force and the proxy open",
		NextStep{"remove or narrow the line", "{runbook}"},
	},
	{
		"access-rule-invalid", Risk, "access-rules", "rejects those clients until the line loads again",
		NextStep{"correct the line or its file", "{runbook}"},
	},
	{
		"citus-metadata", Risk, "citus-metadata", "keeps trying to repair pg_dist_node",
		NextStep{Command: "matriarch citus status"},
	},
	{
		"repository-unusable", Risk, "archive-behind", "checks the repository every minute, and creates no new one",
		NextStep{"repair the mount or the configuration, then", "matriarch backup verify --group {group}"},
	},
	{
		"archive-failing", Risk, "archive-behind",
		"retains the WAL on every member; PostgreSQL retries every minute, so a repair can take that long to show",
		NextStep{Advice: "repair the archive before pg_wal fills the disk"},
	},
	{
		"archive-gap", Risk, "no-backup", "checks the archive every hour and after each backup",
		NextStep{"put the WAL back, or", "matriarch backup create --group {group} --full"},
	},
	{
		problemSlotUnsafe, Risk, "unsafe-slot", "keeps the slot, and reports it until you act",
		NextStep{"resynchronize the consumer", "{runbook}"},
	},
	{
		"checksum-errors", Risk, "no-backup", "keeps the usable backups, and tries again as backup_at says",
		NextStep{"switch over from {node}, then", "matriarch backup create --group {group} --full"},
	},
	{
		"lease-late", Risk, "slow-disk", "stops the primary if its lease ends",
		NextStep{"on {node} and on each voter", "matriarch doctor"},
	},
	{
		"sync-changing", Risk, "node-does-not-stream", "waits until the new set has confirmed a commit",
		NextStep{"if it lasts", "matriarch explain {node}"},
	},
	{
		"not-synchronous", Risk, "standby-lags", "makes {node} synchronous once it has caught up",
		NextStep{"if it lasts", "matriarch status {node}"},
	},
	{
		problemSlowRaft, Risk, "slow-disk", "stops the primaries if a commit outlasts their leases",
		NextStep{"on each voter", "matriarch doctor"},
	},
	{
		problemPrimaryFlaps, Risk, "after-failover", "fails over each time the primary fails",
		NextStep{"find the cause", "matriarch history --group {group}"},
	},

	{
		problemMaintenanceOverdue, Note, "maintenance", "leaves PostgreSQL alone and does not fail over",
		NextStep{"if the work is done", "matriarch maintenance end --group {group}"},
	},
	{
		problemMaintenance, Note, "maintenance", "leaves PostgreSQL alone and does not fail over",
		NextStep{"when the work is done", "matriarch maintenance end --group {group}"},
	},
	{
		problemPaused, Note, "paused", "promotes no other member if the primary fails",
		NextStep{Command: "matriarch config set --group {group} automatic_failover=true"},
	},
	{
		"restoring", Note, "unfinished-work", "restores a copy beside the data, then switches to it",
		NextStep{"wait, or cancel it", "matriarch restore --abort"},
	},
	{
		problemPrimaryChanged, Note, "after-failover", "takes a former primary back as a standby",
		NextStep{"find the cause", "matriarch history --group {group}"},
	},
	{
		problemNoBackup, Note, "no-backup", "makes backups as backup_at says",
		NextStep{Command: "matriarch backup create --group {group}"},
	},
	{
		"backup-failed", Note, "no-backup", "repeats a scheduled backup after 15 minutes",
		NextStep{"fix the cause, then", "matriarch backup create --group {group}"},
	},
	{
		"backup-damaged", Note, "no-backup", "does not count that backup for the range or for retention",
		NextStep{Command: "matriarch backup create --group {group} --full"},
	},
	{
		"restore-test-failed", Note, "no-backup", "keeps the backups as they are",
		NextStep{Command: "matriarch backup verify --group {group}"},
	},
	{
		"no-restore-point", Note, "no-restore-point", "tries again in each period of restore_point_every",
		NextStep{"fix the cause, then", "matriarch backup point NAME"},
	},
	{
		"old-archive-gap", Note, "no-backup", "lists the gap until the older backups expire",
		NextStep{"see what can be restored", "matriarch backup list --group {group}"},
	},
	{
		"foreign-timeline", Note, "archive-behind", "follows no such timeline, and skips its number",
		NextStep{Advice: "find that server, and stop its archiving"},
	},
	{
		"certificate-expires", Note, "certificate-expires", "renews the certificates that it issued, but not the CA",
		NextStep{Command: "matriarch certificates show"},
	},
	{
		"standby-lags", Note, "standby-lags", "keeps the WAL that {node} still needs",
		NextStep{"on {node}", "matriarch doctor"},
	},
	{
		"upstream-unused", Note, "node-does-not-stream", "returns to that standby when it can",
		NextStep{Advice: "repair that standby, or correct the tag replicatefrom of {node}"},
	},
	{
		"slow-failover", Note, "node-down", "fails over only after the lease has ended",
		NextStep{Command: "matriarch explain --group {group}"},
	},
	{
		"zone-loss", Note, "settings", "would wait for that zone to return",
		NextStep{
			"spread voters and standbys over zones, and", "matriarch config set synchronous_zone_preference=other",
		},
	},
	{
		"cannot-promote", Note, "node-warning", "does not promote {node}",
		NextStep{"on {node}", "matriarch doctor"},
	},
	{
		"watchdog-failed", Note, "node-warning", "fences PostgreSQL without the watchdog",
		NextStep{"on {node}", "matriarch doctor"},
	},
	{
		"action-fails", Note, "node-warning", "tries again",
		NextStep{Command: "matriarch explain {node}"},
	},
	{
		"slots", Note, "node-warning", "leaves the decision to you",
		NextStep{Command: "matriarch slots list"},
	},
	{
		"login", Note, "node-warning", "repairs its own roles, and restarts nothing",
		NextStep{Command: "matriarch status {node}"},
	},
	{
		"prepared-transaction", Note, "citus-metadata", "ends only those that Citus began in a listed database",
		NextStep{Command: "matriarch citus status"},
	},
	{
		"database-unlisted", Note, "citus-metadata", "does not update its pg_dist_node after a failover",
		NextStep{Advice: "drop the database, or add it to the setting databases"},
	},
	{
		"bad-setting", Note, "settings", "leaves the correction to you",
		NextStep{"correct the setting where it was made", "{runbook}"},
	},
	{
		"settings-differ", Note, "settings", "lets each node keep the settings of its own file",
		NextStep{Advice: "make postgresql.parameters and postgresql.hba the same in both files"},
	},
	{
		"too-few-standbys", Note, "settings", "uses the standbys that exist, unless the group is strict",
		NextStep{Advice: "add a standby, or lower synchronous_node_count"},
	},
	{
		"restart-pending", Note, "restart-pending", "restarts it only when you ask",
		NextStep{Command: "matriarch restart --group {group} --pending"},
	},
	{
		"weak-fence", Note, "weak-fence", "has to search for its processes to stop it",
		NextStep{Command: "matriarch restart --node {node}"},
	},
	{
		"set-aside", Note, "set-aside", "keeps whatever may be the only copy of a write",
		NextStep{"inspect the data, then delete it", "matriarch status {node}"},
	},
	{
		"trial", Note, "unfinished-work", "prefers other members in a failover",
		NextStep{"to end it now", "matriarch config try --end --node {node}"},
	},
	{
		"retired", Note, "unfinished-work", "keeps its servers running",
		NextStep{"remove its nodes, or", "matriarch citus add-group {group}"},
	},
	{
		"arbiter-idle", Note, "unfinished-work", "gives it a vote once there are three nodes",
		NextStep{Advice: "join a second host with a database"},
	},
	{
		"upgrade-open", Note, "unfinished-work", "keeps new features off, so that you can still downgrade",
		NextStep{Command: "matriarch upgrade finish"},
	},
}

// KindOf returns the kind with the given code, and whether there is one.
func KindOf(code ProblemCode) (ProblemKind, bool) {
	if i := problemKindIndex(code); i >= 0 {
		return ProblemKinds[i], true
	}
	return ProblemKind{}, false
}

// problemKindIndex returns the index of a code in ProblemKinds, or -1.
func problemKindIndex(code ProblemCode) int {
	return slices.IndexFunc(ProblemKinds, func(k ProblemKind) bool { return k.Code == code })
}

// affectsHealth reports whether the problem makes the cluster count as unhealthy. Notes do not. Neither do slow Raft
// commits and repeated failovers, which stay listed for a while after their cause is gone: a playbook that waits for a
// healthy cluster would be delayed needlessly.
func (p Problem) affectsHealth() bool {
	return p.Grade != Note && p.Code != problemSlowRaft && p.Code != problemPrimaryFlaps
}

// FailsCheck reports whether the problem makes 'matriarch status --check' exit with status 1. That is the case if
// clients cannot write, or if acknowledged commits may be missing from a synchronous standby or from the consumer of a
// logical slot.
func (p Problem) FailsCheck() bool {
	return p.Grade == Down || p.Code == problemSyncOverridden || p.Code == problemSlotUnsafe
}
