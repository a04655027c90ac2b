package decide

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"matriarch/fsm"
	"matriarch/test/harness/fsmtest"
)

// withFault makes a node report a fault. Nodes that have reported no state yet are streaming.
func withFault(id fsm.NodeID, fault fsm.ConditionCode) func(*GroupView) {
	return func(v *GroupView) {
		for _, s := range []fsm.NodeID{"a", "b", "c"} {
			n := v.State.Nodes[s]
			if n.Report.State == "" {
				n.Report.State, n.Report.Epoch = "streaming", v.Group.Epoch
			}
			if s == id {
				n.Report.Conditions.Add(fault.With())
			}
			v.State.Nodes[s] = n
		}
	}
}

// unhealthyRecruit returns the election answer of an unhealthy member.
func unhealthyRecruit(id fsm.NodeID, lsn fsm.LSN) Recruit {
	r := rec(id, lsn)
	r.Fault = fsm.FaultDiskFull.Code()
	return r
}

func failedWith(code, errno, text string) fsm.HealthCheck {
	return fsm.HealthCheck{Failed: true, Code: code, Errno: errno, Text: text}
}

func disk(free, inodes int64) fsm.Disk { return fsm.Disk{Path: "/d", Free: free, Inodes: inodes} }

const ampleSpace = 1 << 30

func TestDiagnose(t *testing.T) {
	up := func(edit ...func(*HealthSigns)) HealthSigns {
		s := HealthSigns{Running: true, Primary: true, Disks: []fsm.Disk{disk(ampleSpace, 100)}}
		for _, f := range edit {
			f(&s)
		}
		return s
	}
	standby := func(s *HealthSigns) { s.Primary = false }
	down := func(s *HealthSigns) { s.Running = false }
	hangs := func(s *HealthSigns) { s.Hangs = true }
	connected := func(s *HealthSigns) { s.Check.Connected = true }
	checked := func(x fsm.HealthCheck) func(*HealthSigns) { return func(s *HealthSigns) { s.Check = x } }
	disks := func(d ...fsm.Disk) func(*HealthSigns) { return func(s *HealthSigns) { s.Disks = d } }
	for _, tc := range []struct {
		name      string
		s         HealthSigns
		was, want fsm.ConditionCode
	}{
		{"healthy primary", up(), "", ""},
		{"healthy standby", up(standby), "", ""},
		{"not running", up(down), "", ""},
		{"not running, with a stale check result", up(down, hangs, checked(failedWith("53100", "", ""))), "", ""},
		{
			"no answer from the disk", up(func(s *HealthSigns) { s.DisksHang = true }, hangs), "",
			fsm.FaultDiskHangs.Code(),
		},
		{
			"processes remain after a kill",
			up(func(s *HealthSigns) { s.ChildrenRemain = true }, hangs), fsm.FaultWALHangs, fsm.FaultDiskHangs.Code(),
		},
		{"suspended", up(hangs, func(s *HealthSigns) { s.Stopped = true }), "", fsm.FaultStopped},
		{"suspended, but sessions succeed", up(func(s *HealthSigns) { s.Stopped = true }), "", ""},
		{"no new session", up(hangs), "", fsm.FaultSessionsHang},
		{
			"the lock table is full",
			up(checked(fsm.HealthCheck{Failed: true, Code: "53200", IsLockTableFull: true})), "", "",
		},
		{"no new session on a standby", up(standby, hangs), "", fsm.FaultSessionsHang},
		{"no answer on a standby", up(standby, hangs, connected), "", fsm.FaultSessionsHang},
		{"no write", up(hangs, connected), "", fsm.FaultWALHangs},
		{"no space, by SQLSTATE", up(checked(failedWith("53100", "", "could not extend file"))), "", fsm.FaultNoSpace},
		{
			"no space, by the message of a panic",
			up(checked(failedWith("XX000", "", "could not write to file: No space left on device"))), "",
			fsm.FaultNoSpace,
		},
		{
			"read-only, by the mount",
			up(disks(fsm.Disk{Path: "/d", Free: ampleSpace, Inodes: 9, ReadOnly: true})), "", fsm.FaultReadOnly.Code(),
		},
		{
			"read-only, after an error",
			up(down, disks(fsm.Disk{Path: "/d", Free: ampleSpace, Inodes: 9, Errno: "EROFS"})), "",
			fsm.FaultReadOnly.Code(),
		},
		{
			"read-only, by PostgreSQL's message",
			up(checked(failedWith("42501", "", "could not open file: Read-only file system"))), "",
			fsm.FaultReadOnly.Code(),
		},
		{"permission denied is not a disk fault", up(checked(failedWith("42501", "", "permission denied"))), "", ""},
		{"I/O error, by errno", up(disks(fsm.Disk{Path: "/d", Errno: "EIO"})), "", fsm.FaultIOError.Code()},
		{
			"I/O error, by SQLSTATE", up(checked(failedWith("58030", "", "could not read block"))), "",
			fsm.FaultIOError.Code(),
		},
		{"a file is not readable", up(checked(failedWith("42501", "EACCES", ""))), "", fsm.FaultUnreadable.Code()},
		{"a file is missing", up(checked(failedWith("58P01", "", ""))), "", fsm.FaultUnreadable.Code()},
		{"a file is corrupt", up(checked(failedWith("XX001", "", ""))), "", fsm.FaultUnreadable.Code()},
		{"the socket is not accessible", up(checked(failedWith("", "EACCES", ""))), "", ""},
		{"out of memory", up(checked(failedWith("53200", "", "out of memory"))), "", fsm.FaultOutOfMemory},
		{
			"out of processes",
			up(checked(failedWith("", "", "could not fork new process for connection"))), "", fsm.FaultOutOfMemory,
		},
		{
			"shutting down",
			up(checked(failedWith("57P03", "", "the database system is shutting down"))), "", fsm.FaultShuttingDown,
		},
		{"connection refused", up(checked(failedWith("", "ECONNREFUSED", ""))), "", fsm.FaultRefuses},
		{"the socket is gone", up(checked(failedWith("", "ENOENT", ""))), "", ""},
		{
			"a standby that starts",
			up(standby, checked(failedWith("57P03", "", "the database system is starting up"))), "", "",
		},
		{"all connections in use", up(checked(failedWith("53300", "", "sorry, too many clients already"))), "", ""},
		{"a wrong password", up(checked(failedWith("28P01", "", "password authentication failed"))), "", ""},
		{"low disk space", up(disks(disk(DiskLow-1, -1))), "", fsm.FaultDiskFull.Code()},
		{"just enough space", up(disks(disk(DiskLow, -1))), "", ""},
		{
			"just enough space after a full disk", up(disks(disk(DiskLow, -1))),
			fsm.FaultDiskFull.Code(), fsm.FaultDiskFull.Code(),
		},
		{"enough space after a full disk", up(disks(disk(2*DiskLow, -1))), fsm.FaultDiskFull.Code(), ""},
		{"no free inodes", up(disks(disk(ampleSpace, 0))), "", fsm.FaultDiskFull.Code()},
		{"low space for WAL", up(disks(disk(ampleSpace, -1), disk(1, -1))), "", fsm.FaultDiskFull.Code()},
		{"low space, not running", up(down, disks(disk(1, -1))), "", fsm.FaultDiskFull.Code()},
		{
			"low space, and writes fail",
			up(disks(disk(1, -1)), checked(failedWith("53100", "", ""))), "", fsm.FaultNoSpace,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got := Diagnose(tc.s, tc.was)
			if got.Code != tc.want {
				t.Errorf("%q, want %q", got, tc.want)
			}
			if tc.want != "" && !got.Is(fsm.Faults...) {
				t.Errorf("%s is not in fsm.Faults", tc.want)
			}
		})
	}
}

// TestHealthTracker checks that a single observation neither reports nor clears a fault.
func TestHealthTracker(t *testing.T) {
	const delay = 5 * time.Second
	fault := fsm.FaultDiskFull.Code()
	full, healthy := fsm.FaultDiskFull.With("", 0), fsm.Condition{}
	at := func(s float64) time.Time { return time.Unix(1000, int64(s*1e9)) }
	type check struct {
		at, began float64
		found     fsm.Condition
		want      fsm.ConditionCode
	}
	for name, checks := range map[string][]check{
		"brief faults": {
			{0, 0, full, ""}, {4, 4, full, ""}, {4.5, 4.5, healthy, ""}, {5.5, 5.5, full, ""}, {10, 10, full, ""},
		},
		"lasting fault":  {{0, 0, full, ""}, {4.9, 4.9, full, ""}, {5, 5, full, fsm.FaultDiskFull.Code()}},
		"one slow check": {{9, 0, full, ""}, {9.1, 9.1, full, fsm.FaultDiskFull.Code()}},
		"recovery needs two checks, but no delay": {
			{0, 0, full, ""},
			{5, 5, full, fault},
			{6, 6, healthy, fault},
			{8, 8, full, fault},
			{9, 9, healthy, fault},
			{9.5, 9.5, healthy, ""},
		},
	} {
		var c HealthTracker
		for i, l := range checks {
			c = c.Observe(l.found, at(l.began), at(l.at), delay)
			if c.Fault.Code != l.want {
				t.Errorf("%s: after check %d the fault is %q, want %q", name, i, c.Fault.Code, l.want)
			}
		}
	}
}

func (w *healthModel) ago(at time.Time) time.Duration {
	if at.IsZero() {
		return 0
	}
	return max(w.now.Sub(at), 1)
}

func (w *healthModel) view(recruits []Recruit) GroupView {
	g := w.group()
	v := GroupView{
		State: w.s, Group: g, SinceKeepalive: map[fsm.NodeID]time.Duration{}, LeadingFor: time.Hour, Recruits: recruits,
		SinceUnhealthy: map[fsm.NodeID]time.Duration{}, SinceFailover: w.ago(g.FailoverAt),
	}
	for _, id := range w.ids {
		v.SinceKeepalive[id] = 0
		if at := w.s.Nodes[id].Report.UnhealthyAt; !at.IsZero() {
			v.SinceUnhealthy[id] = w.ago(at)
		}
	}
	if recruits != nil {
		v.RecruitingFor, v.QuorumFor = time.Minute, time.Minute
	}
	return v
}

// applyNow applies a command at the model's current time.
func (w *healthModel) applyNow(c fsm.Command) {
	w.t.Helper()
	b, err := fsm.Encode(c, "", w.now)
	require.NoError(w.t, err)
	next, res := fsm.Apply(w.s, w.s.Index+1, b)
	err = fsmtest.CheckInvariants(w.s, next)
	require.NoError(w.t, err, "%s: %s", res.Reason, b)
	require.True(w.t, res.OK, "%s: %s", res.Reason, b)
	w.s = next
}

// report records every node's status report, with the given faults.
func (w *healthModel) report(faults map[fsm.NodeID]fsm.ConditionCode) {
	tick := fsm.Tick{Reports: map[fsm.NodeID]fsm.Report{}}
	for _, id := range w.ids {
		r := fsm.Report{Role: fsm.RoleStandby, State: "streaming", Epoch: w.group().Epoch}
		r.Conditions.Add(faults[id].With())
		if w.streams[id] || id == w.holder() {
			tick.Reports[id] = r
			continue
		}
		r.State = "starting"
		tick.Reports[id] = r
	}
	w.applyNow(tick)
}

// convergeSyncSet changes the synchronous set to the streaming standbys, as the primary would.
func (w *healthModel) convergeSyncSet() {
	for range 2 * len(w.ids) {
		target := w.group().Sync.Target()
		next := slices.Clone(target.S)
		for _, id := range w.ids {
			switch in := slices.Contains(next, id); {
			case in && !w.streams[id]:
				next = without(next, id)
			case !in && w.streams[id]:
				next = append(next, id)
			default:
				continue
			}
			break
		}
		if p := fsm.NewSyncSet(min(1, len(next)), next...); !p.Equal(target) {
			w.applyNow(fsm.SyncPropose{Epoch: w.group().Epoch, SyncSet: p})
			w.applyNow(fsm.SyncConfirm{Epoch: w.group().Epoch, SyncSet: p})
		}
	}
}

// hasHealthyStandby reports whether commits wait for a standby, and some standby is healthy.
func (w *healthModel) hasHealthyStandby(faults map[fsm.NodeID]fsm.ConditionCode) bool {
	return slices.ContainsFunc(w.ids, func(id fsm.NodeID) bool {
		return w.group().Sync.Target().K > 0 && id != w.holder() && faults[id] == ""
	})
}

// elect runs the election after a lease was revoked. Every standby answers with the same LSN.
func (w *healthModel) elect(t *rapid.T, faults map[fsm.NodeID]fsm.ConditionCode) {
	var rs []Recruit
	for _, id := range w.ids {
		if id == w.group().LastHolder {
			continue
		}
		r := Recruit{
			Node: id, Instance: "i", Timeline: fsm.Timeline(10 + w.group().Epoch.N), Lineage: w.group().Epoch,
			LSN: 100,
		}
		if faults[id] != "" {
			r.Fault = "unhealthy"
		}
		rs = append(rs, r)
	}
	p := Cluster(w.view(rs))
	grant, ok := p.Action.(GrantLease)
	if !ok {
		t.Fatalf("no member is elected: %s %s", p.Rule, p.Reason.String())
	}
	if to := grant.To.Node; faults[to] != "" {
		t.Fatalf("%s is elected although it is unhealthy: %s", to, fmt.Sprint(rs))
	}
	w.grantTo(grant.To.Node)
}

func (w *healthModel) grantTo(to fsm.NodeID) {
	w.grant(to, fsm.SyncSet{})
	w.applyNow(fsm.SyncConfirm{Epoch: w.group().Epoch, SyncSet: w.group().Sync.Target()})
}

func readOnlyNode(id fsm.NodeID) func(*GroupView) {
	return func(v *GroupView) {
		n := v.State.Nodes[id]
		n.Report.Conditions.Add(fsm.ReadOnlyByParameter.With(false))
		v.State.Nodes[id] = n
	}
}

func TestSwitchoverPrefersWritableStandby(t *testing.T) {
	readOnly := fsm.Report{Receive: 2, Conditions: fsm.Conditions{{Code: fsm.ReadOnlyByFile.Code()}}}
	eligible := []fsm.Node{{Name: "a", Report: readOnly}, {Name: "b"}}
	if got := (GroupView{State: fsm.NewState()}).bestCandidate(eligible); got.Name != "b" {
		t.Errorf("chose %s, want b", got.Name)
	}
}

func TestSmallTablespaceIsFullOnlyWithoutSpace(t *testing.T) {
	diagnose := func(free int64) fsm.Condition {
		disk := fsm.Disk{Path: "/t", Free: free, Inodes: -1, IsForTablespaces: true}
		return Diagnose(HealthSigns{Disks: []fsm.Disk{disk}}, "")
	}
	require.Zero(t, diagnose(DiskLow/2))
	require.Equal(t, fsm.FaultDiskFull.With("/t", 1), diagnose(0))
}
