package fsm

import (
	"cmp"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"
)

func init() { register(refuseBadText, SettingsPut{}) }

// Settings apply to the whole cluster and can be changed while it runs. ClusterSettings describes each field.
type Settings struct {
	Name string `json:"name,omitempty"` // Name may be empty; see Cluster.DisplayName.

	TTL              time.Duration `json:"ttl"`
	DeadVoterAfter   time.Duration `json:"dead_voter_after"`
	DegradeAfter     time.Duration `json:"degrade_after"`
	MaximumLag       int64         `json:"maximum_lag"`
	RestartWait      time.Duration `json:"restart_wait"`
	LeaderAvoid      bool          `json:"leader_avoid"`
	Citus            bool          `json:"citus"`
	Databases        []string      `json:"databases"`
	DefaultMode      Mode          `json:"default_mode"`
	MaximumClockSkew time.Duration `json:"maximum_clock_skew"`

	// CustomSilence is the setting tolerated_silence, or 0 for its default. Read it with ToleratedSilence.
	CustomSilence time.Duration `json:"tolerated_silence,omitempty"`

	FailoverZone  string `json:"failover_zone_preference"`
	SyncZone      string `json:"synchronous_zone_preference"`
	CheckTimeline bool   `json:"check_timeline"`

	MemberSlotsTTL time.Duration `json:"member_slots_ttl"` // 0 means never.
	RewindFailure  string        `json:"rewind_failure"`

	ReplicaSources string `json:"replica_sources"`
	ReplicaMaxRate int64  `json:"replica_max_rate"` // 0 means no limit.
	ReplicaOneCopy bool   `json:"replica_one_copy"`

	CitusSecondaries  bool          `json:"citus_secondaries"`
	CitusSecondaryLag int64         `json:"citus_secondary_lag"`
	CitusPause        string        `json:"citus_pause"`
	PauseLockTimeout  time.Duration `json:"pause_lock_timeout"`
	CitusPoolPort     int           `json:"citus_pool_port"` // 0 means that there is no pool.

	UnhealthyAfter    time.Duration `json:"unhealthy_after"`
	UnhealthyCooldown time.Duration `json:"unhealthy_cooldown"`

	PostgresTLS     LinkSecurity `json:"postgresql_tls"`
	ClosedByDefault bool         `json:"closed_by_default"`

	Backups Backups `json:"backups"`
	// CustomArchiveJobs is the setting archive_jobs, or 0 for its default. Read it with ArchiveJobs.
	CustomArchiveJobs int `json:"archive_jobs,omitempty"`
}

// These are the default and the highest value of the setting archive_jobs.
const (
	defaultArchiveJobs = 8
	MaxArchiveJobs     = 16
)

// ArchiveJobs returns how many WAL segments a node archives or fetches at once. Only pgBackRest gets more than one,
// because an operator's own program may rely on the order.
func (s Settings) ArchiveJobs() int {
	if s.Backups.Tool != PgBackRest {
		return 1
	}
	return cmp.Or(s.CustomArchiveJobs, defaultArchiveJobs)
}

const defaultSilence = 2 * time.Second

// ToleratedSilence returns for how long a host may be unreachable without losing its role or its sessions.
func (s Settings) ToleratedSilence() time.Duration { return cmp.Or(s.CustomSilence, defaultSilence) }

// defaultAsZero makes a setting store its default as zero, which is also what a cluster has that is older than the
// setting. The function define returns the setting's parser for a field.
func defaultAsZero[T comparable](field *T, standard T, define func(*T) settingValue) settingValue {
	return settingValue{
		Get: func() string { return define(new(cmp.Or(*field, standard))).Get() },
		set: func(text string) error {
			err := define(field).set(text)
			if *field == standard {
				*field = *new(T)
			}
			return err
		},
	}
}

func silenceValue(d *time.Duration) settingValue {
	return durationValue(d, 500*time.Millisecond, 10*time.Second)
}

func archiveJobsValue(n *int) settingValue { return intValue(n, 1, MaxArchiveJobs) }

// clusterName matches a valid value of Settings.Name. A callback must not take the name for an option or a path.
var clusterName = regexp.MustCompile(`^(\w[\w.-]{0,62})?$`)

// DisplayName returns the cluster's name, or else its short ID. Patroni calls this name the scope.
func (c Cluster) DisplayName() string { return cmp.Or(c.Settings.Name, ShortenClusterID(c.ID)) }

// ShortenClusterID returns a cluster's ID up to the first hyphen. The full ID is not published, because a client that
// knows it can make additional kinds of requests on the port for connections between nodes.
func ShortenClusterID(id string) string {
	short, _, _ := strings.Cut(id, "-")
	return short
}

// Backups are the settings for WAL archiving and base backups.
type Backups struct {
	Tool string `json:"tool,omitempty"` // Tool is PgBackRest, a program's path, or empty for no backups.
	// Name is a group's name in the repository; see State.RepositoryName.
	Name       string        `json:"name,omitempty"`
	At         string        `json:"at,omitempty"`     // At is the time of the daily backup, as 15:04 in UTC, or Never.
	FullEvery  time.Duration `json:"full,omitempty"`   // FullEvery is the interval between full backups.
	Keep       int           `json:"keep,omitempty"`   // Keep is the least number of full backups to retain.
	PointEvery time.Duration `json:"points,omitempty"` // Zero turns scheduled restore points off.
	TestEvery  time.Duration `json:"test,omitempty"`   // Zero turns scheduled restore tests off.

	// CustomWindow is the setting backup_window: 0 for its default, and negative for off. Read it with Window.
	CustomWindow time.Duration `json:"window,omitempty" since:"4"`

	// SkipFirstTest turns off the restore test that follows the first backup in each repository.
	SkipFirstTest bool `json:"skip_first_test,omitempty"`
}

const (
	// PgBackRest is the backup tool that Matriarch supports without an adapter.
	PgBackRest = "pgbackrest"
	// Never is the value of Backups.At that turns scheduled backups off.
	Never = off
	// MinTTL is the shortest allowed lease. A healthy primary's lease must outlast one Raft leader election.
	MinTTL = 4 * time.Second
	// MaxSyncCount is the highest synchronous_node_count.
	MaxSyncCount = 64
	// AutomaticFailover is the key of the only group setting that a user with the operator role may change.
	AutomaticFailover = "automatic_failover"

	day = 24 * time.Hour
)

// LinkSecurity says how the nodes' PostgreSQL servers authenticate to each other.
type LinkSecurity string

// These are the stages of the migration from passwords to certificates. Two servers can connect only if they are at
// most one stage apart.
const (
	LinksOff  LinkSecurity = "off"  // Servers use passwords.
	LinksBoth LinkSecurity = "both" // Servers present certificates, and also accept passwords.
	LinksOn   LinkSecurity = "on"   // Servers use certificates only.
)

// ClusterSettings returns the definitions of the cluster's settings, which read and write the fields of s. A new
// setting needs a field in Settings and an entry here. The state machine validates changed values with these
// definitions, so the allowed ranges must be the same on all nodes and are part of the protocol.
//
//nolint:revive // The function is one table.
func ClusterSettings(s *Settings) SettingTable {
	return SettingTable{
		{
			"ttl", "20s", durationValue(&s.TTL, MinTTL, time.Minute),
			"duration of the primary's lease; a change applies from the next lease",
		},
		{
			"name", "", textValue(&s.Name, clusterName.MatchString,
				"at most 63 letters, digits, underscores, hyphens and dots, and not begin with a hyphen or a dot"),
			"name of the cluster in status, metrics and callbacks (Patroni's scope); empty: the start of its ID",
		},
		{
			"dead_voter_after", "1m", durationValue(&s.DeadVoterAfter, 5*time.Second, day),
			"a Raft voter that is unreachable for this long is replaced by another node",
		},
		{
			"tolerated_silence", "2s", defaultAsZero(&s.CustomSilence, defaultSilence, silenceValue),
			"a host that does not answer for up to this long causes no failover, and keeps its sessions",
		},
		{
			"degrade_after", "1s", durationValue(&s.DegradeAfter, 500*time.Millisecond, time.Hour),
			"commits stop waiting for a synchronous standby that is disconnected for this long",
		},
		{
			"maximum_lag", "1MB", sizeValue(&s.MaximumLag),
			"with asynchronous replication, the most WAL that a standby may be behind and still be promoted",
		},
		{
			"restart_wait", "30s", durationValue(&s.RestartWait, 0, time.Hour),
			"with asynchronous replication, how long a failover waits for a crashed primary to return",
		},
		{
			"leader_avoid", "true", boolValue(&s.LeaderAvoid),
			"move Raft leadership away from nodes that run a primary",
		},
		{
			"citus", "true", boolValue(&s.Citus),
			"create the Citus extension and keep pg_dist_node up to date",
		},
		{
			"databases", "app", databasesValue(&s.Databases),
			"databases to create, separated by commas; a name with a comma, a double quote or outer spaces needs " +
				"double quotes; each is created once, and is not dropped when it is removed from the list",
		},
		{
			"default_mode", "quorum", choiceValue(&s.DefaultMode, Quorum, On, Off),
			"initial value of the setting mode: quorum, on or off (with Citus, unless all workers share quorum or on)",
		},
		{
			"failover_zone_preference", "none", choiceValue(&s.FailoverZone, "same", "other", "none"),
			"among equally good failover candidates, prefer this zone relative to the old primary's: same, other or " +
				"none",
		},
		{
			"synchronous_zone_preference", "none", choiceValue(&s.SyncZone, "other", "none"),
			"prefer synchronous standbys outside the primary's zone: other or none",
		},
		{
			"check_timeline", "false", boolValue(&s.CheckTimeline),
			"only members on the newest timeline may become primary",
		},
		{
			"member_slots_ttl", "30m", durationValue(&s.MemberSlotsTTL, 0, 30*day),
			"the replication slot of a standby that is unreachable for this long is dropped; 0s: never",
		},
		{
			"rewind_failure", "clone", choiceValue(&s.RewindFailure, "clone", "stop"),
			"what a node does when pg_rewind fails: clone or stop",
		},
		{
			"maximum_clock_skew", "30s", durationValue(&s.MaximumClockSkew, time.Second, time.Hour),
			"largest clock difference that is accepted from a host that joins",
		},
		{
			"unhealthy_after", "5s", durationValue(&s.UnhealthyAfter, time.Second, 10*time.Minute),
			"how long health checks must fail before PostgreSQL counts as unhealthy",
		},
		{
			"unhealthy_cooldown", "10m", durationValue(&s.UnhealthyCooldown, time.Second, day),
			"for how long after a node's fault a failover prefers other members",
		},
		{
			"postgresql_tls", "on", choiceValue(&s.PostgresTLS, LinksOn, LinksBoth, LinksOff),
			"how the nodes' PostgreSQL servers authenticate to each other: on (certificates only), both " +
				"(certificates, passwords still accepted) or off",
		},
		{
			"closed_by_default", "true", boolValue(&s.ClosedByDefault),
			"the default access rules require TLS and reject the superuser; your own pg_hba.conf lines can allow more",
		},

		{
			"backup", off, orOff(&s.Backups.Tool, textValue(&s.Backups.Tool, isBackupTool,
				"pgbackrest or the absolute path of a program that is on every node")),
			"tool for WAL archiving and backups: pgbackrest, the path of a program of your own, or off",
		},
		{
			"backup_name", "", textValue(&s.Backups.Name, isBackupName,
				"a name of letters, digits, hyphens, underscores, dots and %g, or different names separated by commas"),
			"name in the backup repository (the stanza); empty: a name unique to this cluster. With Citus, %g is the " +
				"group's number, and commas separate the names of groups 0, 1, ...",
		},
		{
			"backup_at", "01:00", textValue(&s.Backups.At, isBackupTime, "a time of day such as 01:30, or off"),
			"time of the daily backup in UTC, such as 01:30, or off",
		},
		{
			"backup_full_every", "7d", durationValue(&s.Backups.FullEvery, time.Hour, 366*day),
			"take a full backup when the newest is this old; the backups in between contain only changes",
		},
		{
			"backup_window", "7d", windowValue(&s.Backups),
			"how far back the cluster can be restored; older backups expire, together with their archived WAL",
		},
		{
			"backup_keep", "2", intValue(&s.Backups.Keep, 1, 1000),
			"number of full backups to retain even if backup_window needs fewer",
		},
		{
			"archive_jobs", "8", defaultAsZero(&s.CustomArchiveJobs, defaultArchiveJobs, archiveJobsValue),
			"number of WAL segments that pgBackRest archives, or fetches for a restore, at the same time",
		},
		{
			"restore_point_every", "1m", orOff(&s.Backups.PointEvery, wholeSecondsValue(&s.Backups.PointEvery, day)),
			"how often a Citus cluster creates a restore point; it can be restored only to a restore point",
		},
		{
			"restore_test_every", "once", restoreTestValue(&s.Backups),
			"how often a test restore runs in a separate directory; once: after the first backup in each repository",
		},

		{
			"replica_sources", "auto", choiceValue(&s.ReplicaSources, "auto", "backup", "member"),
			"source of a new standby's data: auto (a backup if that is cheaper), backup (whenever there is one) or " +
				"member (a running server)",
		},
		{
			"replica_max_rate", off, orOff(&s.ReplicaMaxRate, rateValue(&s.ReplicaMaxRate)),
			"maximum bytes per second that a clone reads from a running server, or off",
		},
		{
			"replica_one_copy", "false", boolValue(&s.ReplicaOneCopy),
			"let a standby that fell too far behind delete its data before cloning, if the disk has no room for both",
		},

		{
			"citus_secondaries", "true", boolValue(&s.CitusSecondaries),
			"register standbys in pg_dist_node as secondaries",
		},
		{
			"citus_secondary_lag", "16MB", sizeValue(&s.CitusSecondaryLag),
			"maximum replay lag, in bytes, of a standby that is registered in pg_dist_node",
		},
		{
			"citus_pause", "full", choiceValue(&s.CitusPause, "full", "group", off),
			"with Citus, which queries wait during a switchover: full (all, so none fails), group (writes to the " +
				"group's shards) or off",
		},
		{
			"pause_lock_timeout", "5s", durationValue(&s.PauseLockTimeout, 500*time.Millisecond, 30*time.Second),
			"how long a switchover waits for transactions that block it",
		},
		{
			"citus_pool_port", "0", intValue(&s.CitusPoolPort, 0, 65535),
			"port of a connection pooler on every node, for Citus connections between nodes; it is tested before " +
				"use; 0: none",
		},
	}
}

// GroupSettings returns the definitions of a group's settings, which read and write the fields of g. A new setting
// needs a field in Group and an entry here. The state machine parses values with these definitions, so the keys and
// allowed ranges must be the same on all nodes and are part of the protocol.
func GroupSettings(g *Group) SettingTable {
	return SettingTable{
		{
			"mode", "quorum", choiceValue(&g.Mode, Quorum, On, Off),
			"replication mode; quorum: commits wait for any standbys; on: for those with the highest sync_priority " +
				"tag; off: asynchronous, so a failover may lose commits",
		},
		{
			"strict", StrictAuto, strictValue(g),
			"what commits do without enough standbys; auto: they wait for at least one if the primary has two or " +
				"more; true: they wait for synchronous_node_count; false: the primary may commit alone",
		},
		{
			"synchronous_node_count", "1", intValue(&g.SyncCount, 1, MaxSyncCount),
			"number of standbys that must acknowledge a commit",
		},
		{
			"maximum_lag_on_syncnode", "0", sizeValue(&g.SyncLag),
			"a standby that lags by more bytes than this stops being synchronous; 0: no limit",
		},
		{
			AutomaticFailover, "true", switchValue(&g.AutoFailoverOff, "false", "true"),
			"false: no standby is promoted when the primary fails; everything else is still managed (see also: " +
				"matriarch maintenance)",
		},
		{
			"early_failover", "true", switchValue(&g.EarlyFailoverOff, "false", "true"),
			"false: a failover always waits until the old primary's lease has expired",
		},
		{
			"failover_on_unhealthy", "true", switchValue(&g.KeepUnhealthy, "false", "true"),
			"false: an unhealthy primary (full, hung or read-only disk, hung server) is not replaced as long as it " +
				"runs",
		},
		{
			"failsafe", "false", boolValue(&g.Failsafe),
			"true: without a Raft majority, the primary keeps running as long as it can reach all its standbys",
		},
		{
			"on_crash", "failover", switchValue(&g.StayOnCrash, "stay", "failover"),
			"when PostgreSQL crashes on the primary; stay: it has 10s to recover as primary; failover: the best " +
				"standby is promoted immediately",
		},
	}
}

// DefaultSettings returns the settings of a new cluster.
func DefaultSettings() (s Settings) {
	ClusterSettings(&s).setDefaults()
	return s
}

// NewGroup returns a group with the default settings and the cluster's default_mode.
func (s Settings) NewGroup(id GroupID) Group {
	g := Group{ID: id}
	GroupSettings(&g).setDefaults()
	g.Mode = s.DefaultMode
	return g
}

// SettingsPut is the command that replaces the cluster's settings.
type SettingsPut struct {
	Settings Settings `json:"settings"`
	// Base is the Cluster.SettingsRevision from which Settings were derived. If the revision has changed since, the
	// command is refused with Result.Conflict. A nil Base skips that check, and is not allowed in an operator's
	// request.
	Base *uint64 `json:"base,omitempty"`
	By   Author  `json:"by,omitzero"`
}

// ReplaceSettings returns a command that replaces the cluster's settings. The command is refused if the settings have
// changed since c was read.
func (c Cluster) ReplaceSettings(settings Settings, by Author) SettingsPut {
	return SettingsPut{Settings: settings, Base: &c.SettingsRevision, By: by}
}

// Kind implements Command.
func (SettingsPut) Kind() string { return "settings_put" }

func (c SettingsPut) apply(e transition) Result {
	old := e.Cluster.Settings
	switch from, to := old.PostgresTLS, c.Settings.PostgresTLS; {
	case c.Base != nil && *c.Base != e.Cluster.SettingsRevision:
		return refuseConflict("the settings were changed concurrently (revision %d, not %d);\nHINT: repeat the change",
			e.Cluster.SettingsRevision, *c.Base)
	case c.Settings.TTL < MinTTL:
		return refuse("ttl %s is too short: with less than %s, a Raft leader election would stop every primary",
			c.Settings.TTL, MinTTL)
	case from != to && from != LinksBoth && to != LinksBoth:
		return refuse("cannot change postgresql_tls directly from %s to %s:"+
			"\nDETAIL: the nodes that change first could not connect to the others;"+
			"\nHINT: first set it to both, wait until 'matriarch list' shows all standbys streaming, and then set "+
			"it to %s", from, to, to)
	}
	for _, id := range e.NodeIDs() {
		if old.PostgresTLS == LinksOff && c.Settings.PostgresTLS != LinksOff &&
			slices.Contains(e.Nodes[id].Report.Conditions, OperatorCertificate.With(true)) {
			return refuse("cannot change postgresql_tls, because the nodes could not verify the certificate of %s:"+
				"\nDETAIL: it must be valid, name the advertised host, and be signed by a CA in certificates.ca_file",
				e.Name(id))
		}
	}
	if err := e.Cluster.Origin.CheckBackupName(c.Settings.Backups); err != nil {
		return refuse("%v", err)
	}
	oldValues, parsed := ClusterSettings(&old).Values(), old
	for _, setting := range ClusterSettings(&c.Settings) {
		if value := setting.Get(); value != oldValues[setting.Key] {
			if err := ClusterSettings(&parsed).Set(setting.Key, value); err != nil {
				return refuse("%v", err)
			}
			e.recordAuthor(setting.Key, c.By)
		}
	}
	if from, to := old.Databases, c.Settings.Databases; !slices.Equal(from, to) {
		list := FormatDatabases(to...)
		if strings.Join(from, ",") == list { // Protocol 2 refuses to replace an adopted database "a,b" with a and b.
			list = FormatDatabases(from...)
		}
		if res := e.checkProtocolAllowsDatabases(list); !res.OK {
			return res
		}
	}
	// An invalid field can have a valid text: the tool "off" reads as none.
	if len(c.Settings.Databases)+len(parsed.Databases) == 0 {
		parsed.Databases = c.Settings.Databases // A nil list equals an empty one.
	}
	if !reflect.DeepEqual(parsed, c.Settings) {
		return refuse("the settings contain a value that is not valid for its setting")
	}
	if old.Backups.Tool != c.Settings.Backups.Tool || old.Backups.Name != c.Settings.Backups.Name {
		resetBackupState(e)
	}
	e.Cluster.Settings = c.Settings
	if c.Base != nil {
		e.Cluster.SettingsRevision++
	}
	return done
}

// SettingChange says who last changed a setting, and when.
type SettingChange struct {
	By Author    `json:"by"`
	At time.Time `json:"at"`
}

// GroupKey returns the key of a group's setting in State.Authors.
func GroupKey(g GroupID, key string) string { return fmt.Sprintf("%d/%s", g, key) }

// recordAuthor records who has changed the setting with the given key. It records nothing for a change without an
// author, such as one by Matriarch itself.
func (e transition) recordAuthor(key string, by Author) {
	if by.Kind != "" {
		e.Authors = cloneWith(e.Authors, key, SettingChange{by, e.at})
	}
}
