package view_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/fsm/decide"
	"matriarch/internal/view"
	"matriarch/test/harness/viewtest"
)

func TestConditionsAreListedAsProblems(t *testing.T) {
	unlisted := []fsm.AnyCode{
		fsm.WatchdogEnabled, fsm.StartFails, fsm.AsideLimitReached, fsm.OperatorCertificate, fsm.OwnPgBackRest,
		fsm.SlotCopyOutdated,
		fsm.StandbysAbsent, // It becomes the group's problem commits-wait.
		fsm.SitePromised,   // Only a standby site has it, and lists it as not ready.
	}
	for _, code := range fsm.ListConditionCodes() {
		for _, c := range []fsm.Condition{{Code: code, Args: [4]string{"a", "b", "c", "d"}}, {Code: code}} {
			text := c.String()
			add := func(r *fsm.Report) { r.Conditions.Add(c) }
			problems := view.NewCluster(statusWith(editPrimary(add), editStandby(add))).Problems
			isListed := slices.ContainsFunc(problems, func(p view.Problem) bool {
				return strings.Contains(p.Text, text)
			})
			if text != "" && isListed == c.Is(unlisted...) {
				t.Errorf("%s: listed is %t in %+v", c, isListed, problems)
			}
		}
	}
}

func TestUnknownConditionIsAWarning(t *testing.T) {
	st := statusWith(editPrimary(func(r *fsm.Report) { r.Conditions = fsm.Conditions{{Code: "{{newer}}"}, {}} }))
	if c := view.NewCluster(st); !c.Healthy || !strings.Contains(strings.Join(c.Notes, ""), "condition {{newer}},") {
		t.Errorf("healthy %t, notes %q", c.Healthy, c.Notes)
	}
}

func TestArgumentsAreNotExpanded(t *testing.T) {
	const message = "{{$2}} %s"
	if got := fsm.ActionFailed.With(message).String(); got != message {
		t.Errorf("got %q, want %q", got, message)
	}
}

var alterSystem = fsm.ReadOnlyByAlterSystem.With("/data/postgresql.auto.conf", 3, "")

func TestReadOnly(t *testing.T) {
	for _, c := range []struct {
		source    fsm.Condition
		code, fix string
		refused   bool
	}{
		{alterSystem, "read-only", "psql --node work1-2 -- -c 'ALTER SYSTEM RESET", true},
		{fsm.ReadOnlyByFile.With("/etc/my.conf", 3, ""), "read-only", "remove /etc/my.conf line 3", true},
		{
			fsm.ReadOnlyByAlterSystem.With("/data/postgresql.auto.conf", 3, "citus.cluster_name"), "read-only",
			`RESET "citus.cluster_name"'`, true,
		},
		{fsm.ReadOnlyByParameter.With(false), "read-only", "correct the parameter", true},
		{fsm.ReadOnlyByRole.With(), "read-only", "READ WRITE; ALTER ROLE ALL RESET", false},
		{fsm.ReadOnlyByDatabase.With("app"), "read-only", `DATABASE "app" RESET`, false},
		{fsm.ReadOnlyByDatabase.With(`o'l"d`), "bad-setting", `"o'\''l""d"`, false},
	} {
		set := func(r *fsm.Report) { r.Conditions.Add(c.source) }
		got := problemOf(statusWith(editPrimary(set), failProbe(viewtest.Work2, fsm.ProbeWrite, "read-only")), c.code)
		if !strings.Contains(got.Next, c.fix) {
			t.Errorf("%s: %+v", c.source, got)
		}
		st := statusWith(editStandby(set))
		_, switchover := decide.ChooseSwitchoverCandidate(st.State, st.State.Groups[1], viewtest.Work1,
			st.SinceKeepalive)
		_, failover := decide.ChooseCandidate(st.State, st.State.Groups[1], viewtest.Work1, st.SinceKeepalive)
		require.Equal(t, c.refused, switchover != nil, "%s on a standby: %+v", c.source, switchover)
		require.NoError(t, failover, "%s on a standby", c.source)
		require.True(t, view.NewCluster(st).Healthy, "%s on a standby", c.source)
	}
}

func TestRulesExplainAFault(t *testing.T) {
	fault := fsm.FaultWALHangs.With()
	add := func(r *fsm.Report) { r.Conditions.Add(fault) }
	st := statusWith(editPrimary(add), editStandby(add))
	g, want := st.State.Groups[1], " is unhealthy: "+fault.String()
	plan := decide.Cluster(decide.GroupView{State: st.State, Group: g, SinceKeepalive: st.SinceKeepalive})
	for _, text := range []string{plan.Reason.String(), view.NewCluster(st).Groups[1].FailoverForecast} {
		if !strings.Contains(text, want) || strings.Contains(text, string(fault.Code)) {
			t.Errorf("got %q, want %q in it", text, want)
		}
	}
}

func TestOverriddenSettingIsExplained(t *testing.T) {
	for name, want := range map[coded.Parameter]string{
		"fsync": "has no effect: with fsync off", "port": "postgresql.listen", "hot_standby": "Matriarch manages",
		"max_connections": "config set -p max_connections=", "wal_level": "config set -p wal_level=",
	} {
		got := view.SettingWarnings(fsm.Conditions{fsm.SettingOverridden.With("f", 3, name, "'off'")})
		require.Len(t, got, 1)
		require.Contains(t, got[0], want)
	}
}

func TestConditionsAreWordedFromPlainArguments(t *testing.T) {
	for want, c := range map[string]fsm.Condition{
		"f line 3: fsync = 'off' has no effect":              fsm.SettingOverridden.With("f", 3, "fsync", "'off'"),
		"(set in f line 3); install":                         fsm.SessionLibraryMissing.With("x", "f", 3),
		"by ALTER ROLE ALL); ":                               fsm.RoleLibraryMissing.With("x", "", ""),
		"by ALTER DATABASE d); ":                             fsm.RoleLibraryMissing.With("x", "", "d"),
		"by ALTER ROLE r DATABASE d); ":                      fsm.RoleLibraryMissing.With("x", "r", "d"),
		"the required watchdog has failed: the sentinel has": fsm.CannotPromote.With("", true, true),
		"automatic, armed: the watchdog cannot be disarmed": fsm.WatchdogEnabled.With(
			"automatic", "armed", "", true),
	} {
		if got := c.String(); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestReadOnlyDefaultIsAWarningIfDatabasesAcceptWrites(t *testing.T) {
	for _, source := range []fsm.Condition{
		alterSystem, fsm.ReadOnlyByRole.With(), fsm.ReadOnlyByParameter.With(false),
	} {
		set := editPrimary(func(r *fsm.Report) { r.Conditions.Add(source) })
		st := statusWith(set)
		text := problemOf(st, "bad-setting").Text
		require.False(t, slices.ContainsFunc(view.NewCluster(st).Problems, view.Problem.FailsCheck), source)
		require.Contains(t, text, "accepts writes", source)
		require.NotContains(t, text, "cannot write", source)
		for name, removeProof := range map[string]edit{
			"no probe":            editPrimary(func(r *fsm.Report) { r.Clients = fsm.ClientProbe{} }),
			"no managed database": func(st *view.Status) { st.State.Cluster.Settings.Databases = nil },
		} {
			if got := problemOf(statusWith(set, removeProof), "read-only"); !got.FailsCheck() {
				t.Errorf("%s, %s: %+v", source, name, got)
			}
		}
	}
}

func TestRefusedRestartIsNotSuggested(t *testing.T) {
	st := statusWith(editStandby(func(r *fsm.Report) {
		r.Conditions.Add(fsm.RestartPending.With("shared_preload_libraries", "", "", false),
			fsm.PreloadLibraryMissing.With("x"))
	}))
	if got := problemOf(st, "restart-pending").Next; !strings.Contains(got, "keep work1-1 from restarting") {
		t.Errorf("got %q", got)
	}
}

func TestUnknownStateMakesNoClaimAboutStreaming(t *testing.T) {
	got := problemOf(statusWith(editStandby(func(r *fsm.Report) {
		r.State = fsm.StateUnknown
		r.Conditions.Add(fsm.DataDamaged.With("no valid checksum"), fsm.MonitoringFails.With("wrong CRC"))
	})), "not-streaming")
	require.Contains(t, got.Text, "may not be streaming", got)
	require.Contains(t, got.Text, "wrong CRC")
	require.Contains(t, got.Next, "matriarch reinit work1-1")
}

func TestReadOnlyDatabaseStopsTheGroupOnlyIfItIsTheLast(t *testing.T) {
	readOnly := editPrimary(func(r *fsm.Report) {
		r.Conditions.Add(fsm.ReadOnlyByDatabase.With("app"), fsm.DatabaseFails.With("app", "could not write"))
	})
	addDatabase := func(st *view.Status) { st.State.Cluster.Settings.Databases = []string{"app", "shop"} }
	problems := view.NewCluster(statusWith(readOnly, addDatabase)).Problems
	require.Len(t, problems, 1)
	require.Contains(t, problems[0].Text, "database app fails")
	require.Contains(t, problems[0].Next, `ALTER DATABASE "app" RESET`)
	require.False(t, problems[0].FailsCheck())
	require.True(t, problemOf(statusWith(readOnly), "read-only").FailsCheck())
}
