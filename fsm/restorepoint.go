package fsm

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"time"

	"matriarch/internal/util/message"
)

func init() { register(refuseBadText, RestorePointCreated{}) }

// RestorePoint is a named WAL restore point that exists in every group, so that all groups can be restored to a
// consistent state.
type RestorePoint struct {
	Name string    `json:"name,omitempty"` // Name is empty for a scheduled point.
	From time.Time `json:"from"`           // The point includes every commit from before From.
	At   time.Time `json:"at"`             // The point includes no commit from after At.
}

// RestorePointRun is an unbroken series of scheduled restore points, from the time From to the time To at the interval
// Every.
type RestorePointRun struct {
	From  time.Time     `json:"from"`
	To    time.Time     `json:"to"`
	Every time.Duration `json:"every"`
}

// RestorePointTimeout limits how long the creation of a restore point may take. Commits are blocked during that time.
const RestorePointTimeout = 3 * time.Second

// ScheduledPoint returns the description of a periodic restore point. The first argument is the point's scheduled time,
// and the second is the interval of the schedule. The point's WAL record is written just before the scheduled time, so
// a restore to the point contains no later commit.
func ScheduledPoint(at time.Time, every time.Duration) RestorePoint {
	return RestorePoint{From: at.Add(-min(every, RestorePointTimeout)).UTC(), At: at.UTC()}
}

// ScheduledPointName returns the name that a scheduled restore point has in the WAL.
func ScheduledPointName(at time.Time) string { return "matriarch " + at.UTC().Format(time.RFC3339) }

// ParsePointTime parses the timestamp in the name of a restore point that Matriarch created (see RestorePoint.WALName).
// It returns a time that is no earlier than any commit before the restore point. isManaged is false if the name has no
// such timestamp, which means that Matriarch did not create the restore point.
func ParsePointTime(name string) (at time.Time, isManaged bool) {
	_, stamp, _ := strings.Cut(name, " ")
	at, err := time.Parse(time.RFC3339, stamp)
	if name != ScheduledPointName(at) {
		at = at.Add(RestorePointTimeout)
	}
	return at, err == nil
}

// WALName returns the restore point's name in the WAL. A name that an operator chose gets a timestamp as a suffix.
// Without the suffix, recovery could stop at a record with the same name that a failed attempt has left.
func (p RestorePoint) WALName() string {
	if p.Name == "" {
		return ScheduledPointName(p.At)
	}
	return p.Name + " " + p.From.UTC().Format("2006-01-02T15:04:05.000Z")
}

// Latest is the restore target that means the newest state that can be restored.
const Latest = "latest"

// pointName matches the valid names of restore points. It leaves room for a timestamp within PostgreSQL's limit of 63
// bytes.
var pointName = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_.-]{0,37}$`)

// CheckPointName returns an error if a new restore point cannot have the name.
func (s *State) CheckPointName(name string) error {
	if !pointName.MatchString(name) || name == Latest || name == "matriarch" {
		return message.Errorf("invalid restore point name %q:"+
			"\nHINT: use up to 38 letters, digits, '_', '.' and '-', starting with a letter; latest and matriarch "+
			"are reserved", name)
	}
	if p, ok := s.PointNamed(name); ok {
		return message.Errorf("restore point %s already exists (created at %s):\nHINT: choose another name",
			name, p.At.UTC().Format(timeLayout))
	}
	return nil
}

// PointNamed returns the restore point that an operator created with the name.
func (s *State) PointNamed(name string) (RestorePoint, bool) {
	if i := slices.IndexFunc(s.NamedPoints, func(p RestorePoint) bool { return p.Name == name }); i >= 0 {
		return s.NamedPoints[i], true
	}
	return RestorePoint{}, false
}

// PointBefore returns the last restore point at or before a time.
func (s *State) PointBefore(to time.Time) (last RestorePoint, ok bool) {
	if runs := pointsUpTo(s.ScheduledPoints, to); len(runs) > 0 {
		run := runs[len(runs)-1]
		last = ScheduledPoint(run.To, run.Every)
	}
	for _, p := range s.NamedPoints {
		if !p.At.After(to) && p.From.After(last.From) {
			last = p
		}
	}
	return last, !last.At.IsZero()
}

// firstUsablePoint returns the time of the earliest restore point at which every active group has a completed base
// backup, and every other group has left. It returns the zero time if there is none. The callback firstBackupEnd
// returns the time at which a group's first backup ended.
func (s *State) firstUsablePoint(firstBackupEnd func(Group) time.Time) (first time.Time) {
	from := s.LastRetirement()
	for _, id := range s.ActiveGroups() {
		switch at := firstBackupEnd(s.Groups[id]); {
		case at.IsZero():
			return first
		case at.After(from):
			from = at
		}
	}
	if runs := s.PointsAfter(from); len(runs) > 0 {
		first = runs[0].From
	}
	for _, p := range s.NamedPoints {
		if !p.From.Before(from) && (first.IsZero() || p.At.Before(first)) {
			first = roundUpToSecond(p.At)
		}
	}
	return first
}

// PointsAfter returns the scheduled restore points that recovery can reach from a backup that ended at backupEnd.
func (s *State) PointsAfter(backupEnd time.Time) (out []RestorePointRun) {
	for _, r := range s.ScheduledPoints {
		if early := backupEnd.Sub(ScheduledPoint(r.From, r.Every).From); early > 0 {
			r.From = r.From.Add((early + r.Every - 1).Truncate(r.Every))
		}
		if !r.From.After(r.To) {
			out = append(out, r)
		}
	}
	return out
}

// pointsUpTo returns the series of scheduled restore points without the points after the time limit.
func pointsUpTo(runs []RestorePointRun, limit time.Time) (out []RestorePointRun) {
	for _, r := range runs {
		if r.From.After(limit) {
			break
		}
		if r.To.After(limit) {
			r.To = r.From.Add(limit.Sub(r.From).Truncate(r.Every))
		}
		out = append(out, r)
	}
	return out
}

// dropAbandonedPoints drops the restore points after the target of a restore.
func dropAbandonedPoints(e transition, r Restore) {
	e.ScheduledPoints = pointsUpTo(e.ScheduledPoints, r.To)
	e.NamedPoints = slices.DeleteFunc(slices.Clone(e.NamedPoints), func(p RestorePoint) bool {
		return p.At.After(r.Since) && p.WALName() != r.Point
	})
}

// RestorePointCreated is the command that records a restore point. It is refused if any group has elected a primary
// since the point was requested, because the new primary may not have received the point's WAL record.
type RestorePointCreated struct {
	At     time.Time         `json:"at"`
	Epochs map[GroupID]Epoch `json:"epochs"`
	Name   string            `json:"name,omitempty"`
	From   time.Time         `json:"from,omitzero"` // From is set only for a named point.
	// Ends has the end of the WAL segment that each group has completed at the point. It is empty with only one site.
	Ends map[GroupID]LSN `json:"ends,omitempty"`
}

// Kind implements Command.
func (RestorePointCreated) Kind() string { return "restore_point_created" }

func (c RestorePointCreated) apply(e transition) Result {
	for _, id := range e.ActiveGroups() {
		if g := e.Groups[id]; c.Epochs[id] != g.Epoch || !g.HasHolder() || g.Lease.Revoked {
			return refuse("%s lost its primary or switched to a new timeline while the restore point was being created",
				e.Label(id))
		}
	}
	at := c.At.UTC()
	addSitePoint(e, cmp.Or(c.From, ScheduledPoint(at, e.Cluster.Settings.Backups.PointEvery).From).UTC(), c.Ends)
	if c.Name != "" {
		if err := e.CheckPointName(c.Name); err != nil {
			return refuse("%v", err)
		}
		e.NamedPoints = appendBounded(e.NamedPoints, maxPoints, RestorePoint{c.Name, c.From.UTC(), at})
		return done
	}
	all, every := slices.Clone(e.ScheduledPoints), e.Cluster.Settings.Backups.PointEvery
	switch last := len(all) - 1; {
	case every == 0:
		return refuse("scheduled restore points are off (setting restore_point_every)")
	case last >= 0 && !at.After(all[last].To):
		return refuse("a newer restore point already exists")
	case last >= 0 && all[last].Every == every && at.Sub(all[last].To) == every:
		all[last].To = at
	default:
		all = appendBounded(all, maxPoints, RestorePointRun{at, at, every})
	}
	e.ScheduledPoints = all
	return done
}

// maxPoints limits the number of named restore points in the state, and also the number of series of scheduled points.
const maxPoints = 1000

// MaxMissedPoints is the number of scheduled restore points in a row that may fail before that is a problem. A
// switchover or high load can cause one or two failures.
const MaxMissedPoints = 3

// MaySkipPointAfter reports whether an idle cluster may skip a scheduled restore point, given the time of the last one
// that the Raft leader has written. A standby site needs new points even without commits, and a new backup needs two.
// Each pause also begins a new series of points, and must not displace a series that a backup can still reach.
func (s *State) MaySkipPointAfter(last time.Time) bool {
	runs := s.ScheduledPoints
	if _, hasStandbySite := s.StandbySite(); hasStandbySite || len(runs) == 0 || !runs[len(runs)-1].To.Equal(last) {
		return false
	}
	run := runs[len(runs)-1]
	if run.From.Equal(last) {
		return false
	}
	secondLast := ScheduledPoint(last.Add(-run.Every), run.Every)
	for _, g := range s.Groups {
		if slices.ContainsFunc(g.Backups.Catalog, func(b Backup) bool { return b.Ended.After(secondLast.From) }) {
			return false
		}
	}
	return len(s.PointsAfter(s.firstUsablePoint(Group.firstBackupEnd))) < maxPoints/2
}

// ActiveGroups lists the groups that have data and are not retired.
func (s *State) ActiveGroups() []GroupID {
	return slices.DeleteFunc(s.GroupIDs(), func(id GroupID) bool {
		return s.Groups[id].Retired || s.Groups[id].SystemID == ""
	})
}

// LastRetirement returns when a worker group last left the Citus metadata, or the zero time. The cluster cannot be
// restored to an earlier time, because the restored metadata would refer to that group.
func (s *State) LastRetirement() time.Time {
	last := s.DeletedGroupRetiredAt
	for _, g := range s.Groups {
		last = later(last, g.RetiredAt)
	}
	return last
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// roundUpToSecond returns the first whole second from t on. Operators give restore targets in whole seconds.
func roundUpToSecond(t time.Time) time.Time { return t.Add(time.Second - 1).Truncate(time.Second) }

// NeedsCommonRestorePoint reports whether this is a Citus cluster with several active groups. Such groups share
// distributed transactions, so they can only be restored together, to a common restore point.
func (s *State) NeedsCommonRestorePoint() bool {
	return s.Cluster.Settings.Citus && len(s.ActiveGroups()) > 1
}
