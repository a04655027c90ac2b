package view

import (
	"slices"

	"matriarch/fsm"
)

// ProblemCode identifies a kind of problem, such as "no-primary". Alerts and scripts match on these codes.
type ProblemCode string

// These are the codes that the program refers to by name. The table ProblemKinds lists all codes.
const (
	ProblemNoLeader        ProblemCode = "no-leader"
	ProblemStaleState      ProblemCode = "stale-state"
	ProblemReadOnly        ProblemCode = "read-only"
	ProblemHealthUnknown   ProblemCode = "health-unknown"
	ProblemRestartPending  ProblemCode = "restart-pending"
	ProblemSiteUnreachable ProblemCode = "site-unreachable"

	problemPrimaryChanged     ProblemCode = "primary-changed"
	problemPrimarySilent      ProblemCode = "primary-silent"
	problemPrimaryUnhealthy   ProblemCode = "primary-unhealthy"
	problemPrimaryOpening     ProblemCode = "primary-opening"
	problemClientsFail        ProblemCode = "clients-fail"
	problemCommitsHang        ProblemCode = "commits-hang"
	problemLockQueue          ProblemCode = "lock-queue"
	problemConnectionsLow     ProblemCode = "connections-low"
	problemDatabaseFails      ProblemCode = "database-fails"
	problemCitusVersion       ProblemCode = "citus-version"
	problemTwoPrimaries       ProblemCode = "two-primaries"
	problemWraparound         ProblemCode = "wraparound"
	problemForeignData        ProblemCode = "foreign-data"
	problemSlowRaft           ProblemCode = "slow-raft"
	problemSlowDisk           ProblemCode = "slow-disk"
	problemSlowStandby        ProblemCode = "slow-standby"
	problemPrimaryFlaps       ProblemCode = "primary-flaps"
	problemFalseStandby       ProblemCode = "false-standby"
	problemSyncOverridden     ProblemCode = "sync-overridden"
	problemSlotUnsafe         ProblemCode = "slot-unsafe"
	problemDurabilityDiffers  ProblemCode = "durability-differs"
	problemCollation          ProblemCode = "collation-differs"
	problemIndexOrder         ProblemCode = "index-order"
	problemNoBackup           ProblemCode = "no-backup"
	problemNotManaging        ProblemCode = "not-managing"
	problemTakeoverIncomplete ProblemCode = "takeover-incomplete"
	problemPaused             ProblemCode = "paused"
	problemMaintenance        ProblemCode = "maintenance"
	problemMaintenanceOverdue ProblemCode = "maintenance-overdue"
	problemSiteNotReady       ProblemCode = "site-not-ready"
)

// ProblemKind holds the severity, the runbook and the default texts for all problems with one code.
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
var ProblemKinds = ListProblemKinds("", "G", "NODE")

// ListProblemKinds returns ProblemKinds with the texts for one group and node.
//
//nolint:revive // The function is a table.
func ListProblemKinds(group fsm.GroupLabel, groupNumber, node string) []ProblemKind {
	return []ProblemKind{
		{
			"superseded", Down, "lost-majority", "keeps PostgreSQL stopped on the nodes of the replaced cluster",
			NextStep{"join the node to the new cluster with the command in", "matriarch status"},
		},
		{
			ProblemNoLeader, Down, "lost-majority", "keeps trying to elect a Raft leader",
			NextStep{Advice: "start the voters that are down, or repair their network or disks"},
		},
		{
			ProblemSiteUnreachable, Down, "site-lost", "never makes the standby site active by itself",
			NextStep{"check the other site and the link; only if that site is lost", "matriarch site failover"},
		},
		{
			problemTwoPrimaries, Down, "maintenance", "stops no server during maintenance",
			NextStep{"stop one server, and name the other", "matriarch maintenance end" + group.Flag() +
				" --primary NODE"},
		},
		{
			"not-initialised", Down, "no-primary", "lets one member create the first data directory",
			NextStep{"if this persists", "matriarch explain" + group.Flag()},
		},
		{
			"no-primary", Down, "no-primary", "elects a member that has every acknowledged commit",
			NextStep{"if this persists", "matriarch explain" + group.Flag()},
		},
		{
			problemPrimarySilent, Down, "node-down", "fails over, at the latest when the primary's lease expires",
			NextStep{Advice: "check the host of " + node},
		},
		{
			problemForeignData, Down, "maintenance", "sends no clients to " + node + ", and stays in maintenance mode",
			NextStep{
				"restore the former data directory, or stop PostgreSQL on " + node + " and name another member",
				"matriarch maintenance end" + group.Flag() + " --primary NODE",
			},
		},
		{
			"primary-stopped", Down, "maintenance", "starts no server during maintenance",
			NextStep{"start PostgreSQL, or", "matriarch maintenance end" + group.Flag()},
		},
		{
			problemWraparound, Down, "wraparound",
			"serves reads, and does not fail over: every member has the same IDs",
			NextStep{"remove what holds back VACUUM, then run VACUUM", "matriarch runbook wraparound"},
		},
		{
			"commits-wait", Down, "commits-wait", "blocks commits until enough standbys acknowledge them",
			NextStep{"bring a standby back, or", "matriarch config set" + group.Flag() + " strict=false"},
		},
		{
			problemPrimaryOpening, Down, "no-primary", "promotes " + node + " and connects its standbys",
			NextStep{"if this persists", "matriarch explain " + node},
		},
		{
			ProblemReadOnly, Down, "settings", "does not change the parameter, and does not fail over",
			NextStep{"reset default_transaction_read_only with the command in", "matriarch status"},
		},
		{
			problemCitusVersion, Down, "citus-version", "upgrades Citus only on request",
			NextStep{Command: "matriarch upgrade citus"},
		},
		{
			problemPrimaryUnhealthy, Down, "unhealthy-host", "switches over to a healthy standby",
			NextStep{"repair the host", "matriarch status " + node},
		},
		{
			problemCommitsHang, Down, "slow-disk", "keeps the primary and its standbys while they make progress",
			NextStep{"reduce the load, or repair the slow disk or link", "matriarch runbook slow-disk"},
		},
		{
			problemClientsFail, Down, "clients-fail", "keeps probing, and does not fail over",
			NextStep{"remove the cause of the error", "matriarch runbook clients-fail"},
		},
		{
			ProblemHealthUnknown, Down, "clients-fail", "waits for the result of the next client probe",
			NextStep{"if this persists", "matriarch status " + node},
		},

		{
			problemTakeoverIncomplete, Risk, "takeover", "waits for an operator",
			NextStep{"unless it is still running, repeat", "matriarch takeover begin"},
		},
		{
			problemNotManaging, Risk, "takeover", "neither observes nor changes PostgreSQL",
			NextStep{"when all hosts are prepared", "matriarch takeover begin"},
		},
		{
			ProblemStaleState, Risk, "lost-majority", "shows this node's copy of the cluster state",
			NextStep{"on another host", "matriarch status"},
		},
		{
			"arbiter-leads", Risk, "lost-majority", "transfers the Raft leadership once another voter has caught up",
			NextStep{Advice: "start the voters that have a database"},
		},
		{
			"unfenced", Risk, "weak-fence", "stops PostgreSQL on " + node + " as soon as its agent runs",
			NextStep{Advice: "start matriarch on " + node + ", or stop PostgreSQL there"},
		},
		{
			"sync-unknown", Risk, "lost-majority", "records a new synchronous set",
			NextStep{"if this persists", "matriarch explain" + group.Flag()},
		},
		{
			problemFalseStandby, Risk, "false-standby",
			"promotes no standby until the primary has restarted, and restarts it if automatic failover is on",
			NextStep{"lock the role out, and if this persists", "matriarch restart --node " + node},
		},
		{
			problemSyncOverridden, Risk, "node-does-not-stream",
			"restores the parameter, and promotes no standby until the standbys have caught up",
			NextStep{"if this persists", "matriarch explain " + node},
		},
		{
			problemLockQueue, Risk, "blocked-sessions", "does not end that transaction",
			NextStep{"look at that transaction, and end it", "matriarch runbook blocked-sessions"},
		},
		{
			"degraded", Risk, "node-does-not-stream", "makes each standby synchronous once it has caught up",
			NextStep{"bring the standbys back", "matriarch list" + group.Flag()},
		},
		{
			"node-silent", Risk, "node-down", "brings " + node + " back as a standby when it responds again",
			NextStep{"on " + node, "systemctl status matriarch"},
		},
		{
			"node-unhealthy", Risk, "unhealthy-host", "prefers other members in a failover",
			NextStep{"repair the host", "matriarch status " + node},
		},
		{
			"raft-log", Risk, "raft-log",
			"retries; the node does not count towards the Raft majority until it catches up",
			NextStep{"check the disk of raft_dir on " + node, "matriarch doctor"},
		},
		{
			"hook-failed", Risk, "node-warning", "does not run a hook again before its next event",
			NextStep{"find the hook's error", "matriarch logs " + node},
		},
		{
			"cannot-promote", Risk, "node-warning", "does not promote " + node,
			NextStep{"on " + node, "matriarch doctor"},
		},
		{
			"damaged-data", Risk, "node-does-not-stream", "leaves PostgreSQL running, and refuses to restart it",
			NextStep{"repair the file, or clone " + node +
				" again as a standby", "matriarch runbook node-does-not-stream"},
		},
		{
			"wraparound-near", Risk, "wraparound", "does not run VACUUM, and a failover would not help",
			NextStep{"remove what holds back VACUUM, then run VACUUM", "matriarch runbook wraparound"},
		},
		{
			"slot-retains-wal", Risk, "slot-retains-wal", "keeps no WAL for an absent standby on a nearly full disk",
			NextStep{"start the standby or the program that needs the slot", "matriarch runbook slot-retains-wal"},
		},
		{
			"not-streaming", Risk, "node-does-not-stream", "starts, rewinds or clones " + node + " as needed",
			NextStep{Command: "matriarch explain " + node},
		},
		{
			"proxy-exposes-trust", Risk, "access-rules",
			"does not change the access rule, and does not close the proxy",
			NextStep{"remove or restrict the access rule", "matriarch runbook access-rules"},
		},
		{
			"proxy-bypasses-rule", Risk, "access-rules",
			"does not change the access rule, and does not close the proxy",
			NextStep{"upgrade Matriarch on every node", "matriarch runbook access-rules"},
		},
		{
			"access-rule-invalid", Risk, "access-rules", "rejects those clients until the line loads again",
			NextStep{"correct the line or its file", "matriarch runbook access-rules"},
		},
		{
			"citus-metadata", Risk, "citus-metadata", "keeps trying to repair pg_dist_node",
			NextStep{Command: "matriarch citus status"},
		},
		{
			"repository-unusable", Risk, "archive-behind", "checks the repository every minute, and creates no new one",
			NextStep{"repair the mount or the configuration, then", "matriarch backup verify" + group.Flag()},
		},
		{
			"archive-failing", Risk, "archive-behind",
			"retains the WAL on every member; PostgreSQL retries every minute, so a repair can take that long to show",
			NextStep{Advice: "repair the archive before pg_wal fills the disk"},
		},
		{
			"archive-gap", Risk, "no-backup", "checks the archive every hour and after each backup",
			NextStep{"copy the missing WAL into the archive, or", "matriarch backup create" + group.Flag() + " --full"},
		},
		{
			"own-backups-fail", Risk, "no-backup", "still archives WAL with your archive_command",
			NextStep{Advice: "let Matriarch continue your backups, and keep the newest N full ones"},
		},
		{
			problemSlotUnsafe, Risk, "unsafe-slot", "reports the slot until you act",
			NextStep{"resynchronize the consumer", "matriarch runbook unsafe-slot"},
		},
		{
			problemIndexOrder, Risk, "collation", "rebuilds no index, and reports this until you confirm the rebuild",
			NextStep{"run REINDEX, and confirm it", "matriarch runbook collation"},
		},
		{
			"checksum-errors", Risk, "no-backup", "retains the usable backups, and retries at the time in backup_at",
			NextStep{"switch over from " + node + ", then", "matriarch backup create" + group.Flag() + " --full"},
		},
		{
			problemDurabilityDiffers, Risk, "settings", "applies each node's own configuration file",
			NextStep{Advice: "make these parameters equal in both configuration files"},
		},
		{
			"lease-late", Risk, "slow-disk", "stops the primary if its lease expires",
			NextStep{"on " + node + " and on each voter", "matriarch doctor"},
		},
		{
			"sync-changing", Risk, "node-does-not-stream", "waits until the new standbys have acknowledged a commit",
			NextStep{"if this persists", "matriarch explain " + node},
		},
		{
			"not-synchronous", Risk, "standby-lags", "makes " + node + " synchronous once it has caught up",
			NextStep{"if this persists", "matriarch status " + node},
		},
		{
			problemSlowDisk, Risk, "slow-disk", "keeps using " + node + " while its disk makes progress",
			NextStep{"reduce the load on the disk of " + node + ", or repair it", "matriarch runbook slow-disk"},
		},
		{
			problemSlowStandby, Risk, "slow-disk", "keeps " + node + " synchronous while it makes progress",
			NextStep{"check the disk and the network of " + node, "matriarch runbook slow-disk"},
		},
		{
			problemSlowRaft, Risk, "slow-disk", "keeps the primaries running, but a failover would take longer",
			NextStep{"on each voter", "matriarch doctor"},
		},
		{
			problemPrimaryFlaps, Risk, "after-failover", "fails over each time the primary fails",
			NextStep{"find the cause", "matriarch history" + group.Flag()},
		},

		{
			problemSiteNotReady, Risk, "site-not-ready", "keeps serving clients at the active site",
			NextStep{Command: "matriarch site status"},
		},
		{
			problemMaintenanceOverdue, Note, "maintenance", "does not manage PostgreSQL and does not fail over",
			NextStep{"if the work is done", "matriarch maintenance end" + group.Flag()},
		},
		{
			problemMaintenance, Note, "maintenance", "does not manage PostgreSQL and does not fail over",
			NextStep{"when the work is done", "matriarch maintenance end" + group.Flag()},
		},
		{
			problemPaused, Note, "paused", "promotes no other member if the primary fails",
			NextStep{Command: "matriarch config set" + group.Flag() + " automatic_failover=true"},
		},
		{
			"restoring", Note, "unfinished-work", "restores into a new directory, then replaces the data directory",
			NextStep{"wait, or cancel it", "matriarch restore --abort"},
		},
		{
			problemConnectionsLow, Note, "blocked-sessions", "does not end any session",
			NextStep{"find out who uses the connections", "matriarch runbook blocked-sessions"},
		},
		{
			problemPrimaryChanged, Note, "after-failover", "brings the former primary back as a standby",
			NextStep{"find the cause", "matriarch history" + group.Flag()},
		},
		{
			problemNoBackup, Note, "no-backup", "takes backups at the time in backup_at",
			NextStep{Command: "matriarch backup create" + group.Flag()},
		},
		{
			"backup-failed", Note, "no-backup", "retries a scheduled backup after 15 minutes",
			NextStep{"fix the cause, then", "matriarch backup create" + group.Flag()},
		},
		{
			"backup-damaged", Note, "no-backup", "ignores that backup for restores and for retention",
			NextStep{Command: "matriarch backup create" + group.Flag() + " --full"},
		},
		{
			"backup-window-short", Note, "no-backup", "expires no backup that the window needs",
			NextStep{"see what can be restored", "matriarch backup list"},
		},
		{
			"restore-test-failed", Note, "no-backup", "does not change the backups",
			NextStep{Command: "matriarch backup verify" + group.Flag()},
		},
		{
			"no-restore-point", Note, "no-restore-point", "retries at the interval in restore_point_every",
			NextStep{"fix the cause, then", "matriarch backup point NAME"},
		},
		{
			"old-archive-gap", Note, "no-backup", "lists the gap until the older backups expire",
			NextStep{"see what can be restored", "matriarch backup list" + group.Flag()},
		},
		{
			"foreign-timeline", Note, "archive-behind", "ignores that timeline, and skips its number",
			NextStep{Advice: "find that server, and stop its archiving"},
		},
		{
			"certificate-expires", Note, "certificate-expires",
			"renews the certificates that it issued, but no client's copy of the CA",
			NextStep{Command: "matriarch certificates show"},
		},
		{
			"standby-lags", Note, "standby-lags", "retains the WAL that " + node + " still needs",
			NextStep{"on " + node, "matriarch doctor"},
		},
		{
			"upstream-unused", Note, "node-does-not-stream", "returns to cascading replication when possible",
			NextStep{Advice: "repair that standby, or correct the tag replicatefrom of " + node},
		},
		{
			"slow-failover", Note, "node-down", "fails over only after the primary's lease has expired",
			NextStep{Command: "matriarch explain" + group.Flag()},
		},
		{
			"zone-loss", Note, "settings", "would wait for that zone to return",
			NextStep{
				"spread voters and standbys over zones, and", "matriarch config set synchronous_zone_preference=other",
			},
		},
		{
			"watchdog-failed", Note, "node-warning", "fences PostgreSQL without the watchdog",
			NextStep{"on " + node, "matriarch doctor"},
		},
		{
			"action-fails", Note, "node-warning", "retries",
			NextStep{Command: "matriarch explain " + node},
		},
		{
			"job-fails", Note, "job-fails", "retries the job",
			NextStep{"fix the cause of the error", "matriarch runbook job-fails"},
		},
		{
			"old-transaction-ids", Note, "wraparound", "does not run VACUUM",
			NextStep{"remove what holds back VACUUM, then run VACUUM", "matriarch runbook wraparound"},
		},
		{
			"slots", Note, "node-warning", "does not repair this automatically",
			NextStep{Command: "matriarch slots list"},
		},
		{
			"login", Note, "node-warning", "repairs its own roles, and restarts nothing",
			NextStep{Command: "matriarch status " + node},
		},
		{
			problemDatabaseFails, Note, "clients-fail", "serves the other databases, and keeps probing this one",
			NextStep{"remove the cause of the error", "matriarch runbook clients-fail"},
		},
		{
			"logins-blocked", Note, "clients-fail",
			"terminates a session that queues for a catalog's lock, or fills the lock table",
			NextStep{"find out what the session's role is doing", "matriarch runbook clients-fail"},
		},
		{
			"prepared-restored", Note, "node-warning", "does not commit or roll back an application's transactions",
			NextStep{"list them", "matriarch psql --node " + node + " -- -c 'TABLE pg_prepared_xacts'"},
		},
		{
			"citus-job-fails", Note, "citus-metadata", "lets Citus retry the task",
			NextStep{
				"correct the cause, or cancel the job and repeat it with --mode block_writes",
				"matriarch citus rebalance --stop",
			},
		},
		{
			"prepared-transaction", Note, "citus-metadata", "resolves only Citus's own, in the managed databases",
			NextStep{Command: "matriarch citus status"},
		},
		{
			"citus-work", Note, "citus-metadata", "waits for as long as Citus needs, and starts again after a failover",
			NextStep{Advice: "wait, and postpone switchovers until it has finished"},
		},
		{
			"database-differs", Note, "citus-metadata", "copies privileges only to a group that is not registered yet",
			NextStep{"compare the output of \\l in each group, and see", "matriarch runbook citus-metadata"},
		},
		{
			"no-place-for-shards", Note, "citus-metadata", "places no shards on the coordinator by default",
			NextStep{"join a worker group, or allow shards on the coordinator", "matriarch citus drain 0 --undo"},
		},
		{
			"worker-awaits-standby", Note, "citus-metadata", "allows shards there once it has the standbys",
			NextStep{"join a standby, or accept the risk", "matriarch citus drain G --undo"},
		},
		{
			"database-unlisted", Note, "citus-metadata", "does not update its pg_dist_node after a failover",
			NextStep{Advice: "drop the database, or add it to the setting databases"},
		},
		{
			"log-discarded", Note, "disk-full", "keeps the newest copies, and reports this for a day",
			NextStep{"find the role that floods the log, or send the log to another host", "matriarch logs NODE"},
		},
		{
			"log-not-rotated", Note, "disk-full", "leaves the log as it is, and tries again every minute",
			NextStep{"save the lines that you need, and then empty the log", "truncate -s 0 FILE"},
		},
		{
			problemCollation, Note, "collation", "promotes other members instead, and rebuilds no index",
			NextStep{"finish or undo the upgrade of the operating system", "matriarch runbook collation"},
		},
		{
			"bad-setting", Note, "settings", "does not correct this automatically",
			NextStep{"correct the setting where it was made", "matriarch runbook settings"},
		},
		{
			"settings-differ", Note, "settings", "applies each node's own configuration file",
			NextStep{Advice: "make postgresql.parameters and postgresql.hba equal in both configuration files"},
		},
		{
			"certificates-differ", Note, "settings", "issues a certificate for each node that has none of yours",
			NextStep{"set certificates.cert_file and key_file in the node's configuration file", "matriarch reload " +
				node},
		},
		{
			"too-few-standbys", Note, "settings", "uses the standbys that exist, unless strict mode is on",
			NextStep{Advice: "add a standby, or lower synchronous_node_count"},
		},
		{
			ProblemRestartPending, Note, "restart-pending", "restarts PostgreSQL only on request",
			NextStep{Command: "matriarch restart" + group.Flag() + " --pending"},
		},
		{
			"takeover-unfinished", Note, "takeover", "manages the servers that Patroni started",
			NextStep{"when a restart is convenient", "matriarch takeover finish"},
		},
		{
			"weak-fence", Note, "weak-fence", "has to search for PostgreSQL's processes in order to stop them",
			NextStep{Command: "matriarch restart --node " + node},
		},
		{
			"set-aside", Note, "set-aside", "never deletes data that may be the only copy of a commit",
			NextStep{"to inspect and delete the data, see", "matriarch runbook set-aside"},
		},
		{
			"trial", Note, "unfinished-work", "prefers other members in a failover",
			NextStep{"to end it now", "matriarch config try --end --node " + node},
		},
		{
			"retired", Note, "unfinished-work", "keeps its servers running",
			NextStep{"remove its nodes, or", "matriarch citus add-group " + groupNumber},
		},
		{
			"arbiter-idle", Note, "unfinished-work", "makes the arbiter a Raft voter once there are three nodes",
			NextStep{Advice: "join a second host with a database"},
		},
		{
			"citus-upgrade", Note, "citus-version", "upgrades Citus only on request",
			NextStep{Command: "matriarch upgrade citus"},
		},
		{
			"postgres-upgrade", Note, "unfinished-work", "continues the upgrade",
			NextStep{Command: "matriarch upgrade status"},
		},
		{
			"upgrade-open", Note, "unfinished-work", "keeps new features off, so that you can still downgrade",
			NextStep{Command: "matriarch upgrade finish"},
		},
	}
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

// affectsHealth reports whether the problem makes the cluster count as unhealthy. Automation waits for a healthy
// cluster, so these problems are excluded in order not to delay it needlessly: problems of the lowest severity (notes);
// slow disks and commits, and repeated failovers, which stay listed for a while after their cause is gone; and
// parameters that differ between members, which is normal during a rolling configuration change. A standby site is not
// ready while it is being built, and a queue for a lock is the application's.
func (p Problem) affectsHealth() bool {
	return p.Grade != Note && !slices.Contains([]ProblemCode{
		problemSlowDisk, problemSlowStandby, problemSlowRaft, problemPrimaryFlaps, problemDurabilityDiffers,
		problemSiteNotReady, problemLockQueue,
	}, p.Code)
}

// FailsCheck reports whether the problem makes 'matriarch status --check' exit with status 1. That is the case if
// clients cannot write, if acknowledged commits may not have reached a synchronous standby, or if the consumer of a
// logical slot may have missed commits.
func (p Problem) FailsCheck() bool {
	return p.Grade == Down ||
		slices.Contains([]ProblemCode{problemSyncOverridden, problemFalseStandby, problemSlotUnsafe}, p.Code)
}
