package admin

import (
	"cmp"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// MaxConflictRetries limits how often a configuration change is repeated after fsm.Result.Conflict. Each conflict means
// that another change succeeded, so this many concurrent changes all complete.
const MaxConflictRetries = 50

// Setting is one key of the cluster's settings, as people write it.
type Setting struct {
	Key  string
	Help string
	Get  func(fsm.Settings) string
	set  func(*fsm.Settings, string) error
}

// ClusterSettings lists all settings in order.
func ClusterSettings() []Setting {
	out := []Setting{
		duration("ttl", "length of a lease; a running lease keeps its own", fsm.MinTTL, time.Minute, func(s *fsm.Settings) *time.Duration { return &s.TTL }),
		duration("dead_voter_after", "a voter unreachable for this long is replaced", 5*time.Second, 24*time.Hour, func(s *fsm.Settings) *time.Duration { return &s.DeadVoterAfter }),
		duration("degrade_after", "a synchronous standby missing this long leaves the set", 500*time.Millisecond, time.Hour, func(s *fsm.Settings) *time.Duration { return &s.DegradeAfter }),
		{
			"maximum_lag", "bytes that a candidate of an asynchronous group may lack",
			func(s fsm.Settings) string { return FormatBytes(s.MaximumLag) },
			func(s *fsm.Settings, v string) (err error) { s.MaximumLag, err = ParseBytes(v); return err },
		},
		duration("restart_wait", "time for a crashed primary of an asynchronous group to come back", 0, time.Hour, func(s *fsm.Settings) *time.Duration { return &s.RestartWait }),
		boolean("leader_avoid", "keep Raft leadership off hosts of primaries", func(s *fsm.Settings) *bool { return &s.LeaderAvoid }),
		boolean("citus", "create the extension and keep pg_dist_node right", func(s *fsm.Settings) *bool { return &s.Citus }),
		{
			"databases", "databases that every group has, separated by commas; each is made once, and left alone when it is removed from the list",
			func(s fsm.Settings) string { return strings.Join(s.Databases, ",") },
			func(s *fsm.Settings, v string) (err error) { s.Databases, err = parseDatabases(v); return err },
		},
		defaultMode(),
		zonePreference(),
		syncZonePreference(),
		boolean("check_timeline", "only members on the newest timeline may become primary", func(s *fsm.Settings) *bool { return &s.CheckTimeline }),
		memberSlotsTTL(),
		{
			"rewind_failure", "after a rewind that failed: clone, or stop and wait for 'matriarch reinit'",
			func(s fsm.Settings) string { return cmp.Or(s.RewindFailure, decide.RewindClone) },
			func(s *fsm.Settings, v string) error {
				if v != decide.RewindClone && v != decide.RewindStop {
					return fmt.Errorf("%q must be clone or stop", v)
				}
				s.RewindFailure = strings.TrimSuffix(v, decide.RewindClone)
				return nil
			},
		},
		duration("maximum_clock_skew", "how far the clock of a joining host may be off", time.Second, time.Hour, func(s *fsm.Settings) *time.Duration { return &s.MaximumClockSkew }),
		orDefault(duration("sick_after", "how long PostgreSQL must look unhealthy, or healthy again, to count as such", time.Second, 10*time.Minute, func(s *fsm.Settings) *time.Duration { return &s.SickAfter }), fsm.Settings.Patience),
		orDefault(duration("sick_cooldown", "least time between failovers from an unhealthy primary; a node that was unhealthy within it does not take over", time.Second, 24*time.Hour, func(s *fsm.Settings) *time.Duration { return &s.SickCooldown }), fsm.Settings.Cooldown),
		{
			"postgresql_tls", "how the nodes' PostgreSQL servers authenticate to each other: on (certificates only), both (certificates, passwords still accepted) or off",
			func(s fsm.Settings) string { return string(s.PostgresTLS.Or()) },
			func(s *fsm.Settings, v string) error {
				if v == "" || !fsm.LinkSecurity(v).Known() {
					return fmt.Errorf("%q: use on, both or off", v)
				}
				s.PostgresTLS = fsm.LinkSecurity(v)
				if s.PostgresTLS == fsm.LinksOff { // what versions without this setting have
					s.PostgresTLS = ""
				}
				return nil
			},
		},
		boolean("closed_by_default", "clients need TLS, and the superuser a line of its own, unless lines of pg_hba.conf say otherwise", func(s *fsm.Settings) *bool { return &s.ClosedByDefault }),
	}
	return slices.Concat(out, backupSettings(), replicaSettings(), citusSettings())
}

func backupSettings() []Setting {
	return []Setting{
		{
			"backup", "tool for WAL archiving and backups: pgbackrest, the path of a program of your own, or off",
			func(s fsm.Settings) string { return cmp.Or(s.Backups.Tool, off) },
			func(s *fsm.Settings, v string) error {
				if v != off && v != fsm.PgBackRest && !path.IsAbs(v) {
					return fmt.Errorf("%q must be pgbackrest, the absolute path of a program that is on every node, or off", v)
				}
				if v == off {
					v = ""
				}
				s.Backups.Tool = v
				return nil
			},
		},
		{
			"backup_name", "what a group is called in the repository; %g is its number. Empty: a name that no other cluster has",
			func(s fsm.Settings) string { return s.Backups.Name },
			func(s *fsm.Settings, v string) error {
				if v != "" && !repositoryName.MatchString(v) {
					return fmt.Errorf("%q must have %%g once, for the group's number, and else letters, digits, hyphens, underscores and dots", v)
				}
				s.Backups.Name = v
				return nil
			},
		},
		{
			"backup_at", "when backups are made every day, in UTC: 01:30; off: after the first only by 'matriarch backup create'",
			func(s fsm.Settings) string { return s.Backups.Daily() },
			func(s *fsm.Settings, v string) error {
				if _, err := time.Parse("15:04", v); err != nil && v != fsm.Never {
					return fmt.Errorf("%q is not a time of day: write 01:30, or off", v)
				}
				s.Backups.At = v
				return nil
			},
		},
		orDefault(duration("backup_full_every", "a full backup is made once the newest is this old; those between have only what changed", time.Hour, 366*24*time.Hour, func(s *fsm.Settings) *time.Duration { return &s.Backups.Full }), func(s fsm.Settings) time.Duration { return s.Backups.FullEvery() }),
		{
			"backup_keep", "full backups that are kept; older ones expire, and with them the WAL from before the oldest",
			func(s fsm.Settings) string { return strconv.Itoa(s.Backups.Kept()) },
			func(s *fsm.Settings, v string) error {
				n, err := strconv.Atoi(v)
				if err != nil || n < 1 || n > 1000 {
					return fmt.Errorf("%q must be a number from 1 to 1000", v)
				}
				s.Backups.Keep = n
				return nil
			},
		},
		pointEvery(),
		restoreTestEvery(),
	}
}

var repositoryName = regexp.MustCompile(`^[A-Za-z0-9_.-]*%g[A-Za-z0-9_.-]*$`)

func citusSettings() []Setting {
	return []Setting{
		boolean("citus_secondaries", "register standbys in pg_dist_node as secondaries", func(s *fsm.Settings) *bool { return &s.CitusSecondaries }),
		{
			"citus_secondary_lag", "bytes that a registered standby may have left to replay",
			func(s fsm.Settings) string { return FormatBytes(s.CitusSecondaryLag) },
			func(s *fsm.Settings, v string) (err error) { s.CitusSecondaryLag, err = ParseBytes(v); return err },
		},
		{
			"citus_pause", "what waits during a switchover: full (everything, no errors), group (writes to its shards) or off",
			func(s fsm.Settings) string { return s.CitusPause },
			func(s *fsm.Settings, v string) error {
				if v != "full" && v != "group" && v != "off" {
					return fmt.Errorf("%q: use full, group or off", v)
				}
				s.CitusPause = v
				return nil
			},
		},
		duration("pause_lock_timeout", "how long a switchover waits for transactions in its way", 500*time.Millisecond, time.Minute, func(s *fsm.Settings) *time.Duration { return &s.PauseLockTimeout }),
		{
			"citus_pool_port", "port of a connection pool on every node, for Citus' connections between nodes; tried before it is set; 0: none",
			func(s fsm.Settings) string { return strconv.Itoa(s.CitusPoolPort) },
			func(s *fsm.Settings, v string) error {
				n, err := strconv.ParseUint(v, 10, 16)
				if err != nil {
					return fmt.Errorf("%q is not a port: write 1 to 65535, or 0 for none", v)
				}
				s.CitusPoolPort = int(n)
				return nil
			},
		},
	}
}

// SetSetting applies one KEY=VALUE. After an error nothing has changed.
func SetSetting(s *fsm.Settings, assignment string) error {
	key, value, ok := strings.Cut(assignment, "=")
	if !ok {
		return fmt.Errorf("%q: write KEY=VALUE, for instance ttl=6s", assignment)
	}
	all := ClusterSettings()
	i := slices.IndexFunc(all, func(x Setting) bool { return x.Key == strings.TrimSpace(key) })
	if i < 0 {
		keys := make([]string, 0, len(all))
		for _, x := range all {
			keys = append(keys, x.Key)
		}
		return fmt.Errorf("unknown setting %q: there are %s", key, strings.Join(keys, ", "))
	}
	next := *s
	if err := all[i].set(&next, strings.TrimSpace(value)); err != nil {
		return fmt.Errorf("%s: %w", all[i].Key, err)
	}
	*s = next
	return nil
}

// SetPolicy reads one KEY=VALUE of a group.
func SetPolicy(set *fsm.GroupSet, assignment string) error {
	key, value, _ := strings.Cut(assignment, "=")
	flags := map[string]**bool{"automatic_failover": &set.Paused, "paused": &set.Paused, "early_failover": &set.Early, "failsafe": &set.Failsafe, "failover_on_sick": &set.Sick, "strict": &set.Strict}
	switch f, flag := flags[key]; {
	case flag && (value == "true" || value == "false"):
		*f = new((value == "true") != (key == "automatic_failover")) // which is the opposite of paused
	case flag:
		return fmt.Errorf("%s must be true or false, not %q", key, value)
	case key == "on_crash" && (value == "stay" || value == "failover"):
		set.Stay = new(value == "stay")
	case key == "on_crash":
		return fmt.Errorf("on_crash must be failover or stay, not %q", value)
	case key == "mode" && fsm.Mode(value).Known():
		set.Mode = fsm.Mode(value)
	case key == "mode":
		return fmt.Errorf("mode must be quorum, on or off, not %q", value)
	case key == "synchronous_node_count":
		n, err := strconv.Atoi(value)
		if err != nil || n < 1 || n > fsm.MaxSyncCount {
			return fmt.Errorf("synchronous_node_count must be 1 to %d, not %q", fsm.MaxSyncCount, value)
		}
		set.SyncCount = &n
	case key == "maximum_lag_on_syncnode":
		n, err := ParseBytes(value)
		if err != nil {
			return fmt.Errorf("maximum_lag_on_syncnode: %w", err)
		}
		set.SyncLag = &n
	default:
		return fmt.Errorf("%s: a group has mode=quorum|on|off, automatic_failover=true|false, on_crash=failover|stay, early_failover=true|false, failsafe=true|false, failover_on_sick=true|false, strict=true|false, synchronous_node_count=N and maximum_lag_on_syncnode=SIZE", assignment)
	}
	return nil
}

func defaultMode() Setting {
	return Setting{
		"default_mode", "replication mode of new groups: quorum, on or off",
		func(s fsm.Settings) string { return string(s.DefaultMode) },
		func(s *fsm.Settings, v string) error {
			if !fsm.Mode(v).Known() {
				return fmt.Errorf("%q must be quorum, on or off", v)
			}
			s.DefaultMode = fsm.Mode(v)
			return nil
		},
	}
}

func memberSlotsTTL() Setting {
	var ttl time.Duration
	plain := duration("member_slots_ttl", "a member that is silent for this long loses its replication slot; 0s: never", 0, 30*24*time.Hour, func(*fsm.Settings) *time.Duration { return &ttl })
	plain.Get = func(s fsm.Settings) string { return s.SlotsTTL().String() }
	parse := plain.set
	plain.set = func(s *fsm.Settings, v string) error {
		err := parse(s, v)
		switch {
		case err != nil:
		case ttl == 0:
			s.MemberSlotsTTL = -1
		case ttl == fsm.DefaultSlotsTTL:
			s.MemberSlotsTTL = 0
		default:
			s.MemberSlotsTTL = ttl
		}
		return err
	}
	return plain
}

func zonePreference() Setting {
	return Setting{
		"failover_zone_preference", "among equal candidates, prefer the old primary's zone: same, other or none",
		func(s fsm.Settings) string { return cmp.Or(s.FailoverZone, "none") },
		func(s *fsm.Settings, v string) error {
			if v != decide.ZoneSame && v != decide.ZoneOther && v != "none" {
				return fmt.Errorf("%q must be same, other or none", v)
			}
			s.FailoverZone = strings.TrimSuffix(v, "none")
			return nil
		},
	}
}

func duration(key, help string, least, most time.Duration, at func(*fsm.Settings) *time.Duration) Setting {
	return Setting{
		key, help,
		func(s fsm.Settings) string { return at(&s).String() },
		func(s *fsm.Settings, v string) error {
			d, err := time.ParseDuration(v)
			if err != nil {
				return fmt.Errorf("%q is not a duration: write 5s, 500ms or 1m", v)
			}
			if d < least || d > most {
				return fmt.Errorf("%s must be %s to %s", d, least, most)
			}
			*at(s) = d
			return nil
		},
	}
}

// orDefault shows what holds where the state has nothing.
func orDefault(s Setting, effective func(fsm.Settings) time.Duration) Setting {
	s.Get = func(x fsm.Settings) string { return effective(x).String() }
	return s
}

const off = "off"

func boolean(key, help string, at func(*fsm.Settings) *bool) Setting {
	return Setting{
		key, help,
		func(s fsm.Settings) string { return strconv.FormatBool(*at(&s)) },
		func(s *fsm.Settings, v string) error {
			b, err := strconv.ParseBool(v)
			if err != nil {
				return fmt.Errorf("%q must be true or false", v)
			}
			*at(s) = b
			return nil
		},
	}
}

var databaseName = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,62}$`)

func parseDatabases(v string) ([]string, error) {
	if v == "" {
		return nil, nil
	}
	var out []string
	for name := range strings.SplitSeq(v, ",") {
		name = strings.TrimSpace(name)
		switch {
		case !databaseName.MatchString(name):
			return nil, fmt.Errorf("%q must be 1 to 63 of a-z, 0-9 and underscore, not beginning with a digit", name)
		case name == "postgres" || name == "template0" || name == "template1":
			return nil, fmt.Errorf("%s is PostgreSQL's own: choose another", name)
		case slices.Contains(out, name):
			return nil, fmt.Errorf("%s is listed twice", name)
		}
		out = append(out, name)
	}
	return out, nil
}

var byteUnits = []struct {
	name string
	size int64
}{{"TB", 1 << 40}, {"GB", 1 << 30}, {"MB", 1 << 20}, {"kB", 1 << 10}, {"B", 1}, {"", 1}}

// ParseBytes reads a size with PostgreSQL's units: 16MB, 100kB, or plain bytes.
func ParseBytes(v string) (int64, error) {
	for _, u := range byteUnits {
		digits, ok := strings.CutSuffix(v, u.name)
		if !ok {
			continue
		}
		n, err := strconv.ParseInt(strings.TrimSpace(digits), 10, 64)
		if err != nil || n < 0 || n > (1<<62)/u.size {
			break
		}
		return n * u.size, nil
	}
	return 0, fmt.Errorf("%q is not a size: write bytes, or 100kB, 16MB, 1GB", v)
}

// FormatBytes writes a size so that ParseBytes reads the same.
func FormatBytes(n int64) string {
	for _, u := range byteUnits {
		if u.size > 1 && n >= u.size && n%u.size == 0 {
			return strconv.FormatInt(n/u.size, 10) + u.name
		}
	}
	return strconv.FormatInt(n, 10)
}
