package fsm

import (
	"maps"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
)

func TestOutdatedSettingsAreRefused(t *testing.T) {
	s, _ := applyAll(t, NewState(), boot)
	first := s.Cluster.ReplaceSettings(with(s.Cluster.Settings, func(s *Settings) { s.TTL = time.Minute }),
		UserAuthor("anna"))
	second := s.Cluster.ReplaceSettings(with(s.Cluster.Settings, func(s *Settings) { s.CheckTimeline = true }),
		UserAuthor("bob"))
	s, res := applyAll(t, s, first, second)
	require.False(t, res.OK, res)
	require.True(t, res.Conflict, res)
	require.Equal(t, time.Minute, s.Cluster.Settings.TTL, s.Cluster.Settings)
	require.False(t, s.Cluster.Settings.CheckTimeline, s.Cluster.Settings)
}

func TestDefaultsAreValid(t *testing.T) {
	settings := DefaultSettings()
	for _, s := range append(ClusterSettings(&settings), GroupSettings(new(settings.NewGroup(0)))...) {
		if got := s.Get(); got != s.Default || s.set(s.Default) != nil {
			t.Errorf("%s is %q, want the valid default %q", s.Key, got, s.Default)
		}
	}
}

// TestEveryFieldHasARow changes each field of Settings, and expects exactly one row of the table to show the change.
func TestEveryFieldHasARow(t *testing.T) {
	var s Settings
	var check func(v reflect.Value)
	check = func(v reflect.Value) {
		for field, value := range v.Fields() {
			before := ClusterSettings(&s).Values()
			switch value.Kind() {
			case reflect.Struct:
				check(value)
				continue
			case reflect.Bool:
				value.SetBool(true)
			case reflect.String:
				value.SetString("x")
			case reflect.Slice:
				value.Set(reflect.ValueOf([]string{"x"}))
			default:
				value.SetInt(1)
			}
			changed := ClusterSettings(&s).Values()
			maps.DeleteFunc(changed, func(key, value string) bool { return before[key] == value })
			if len(changed) != 1 {
				t.Errorf("the field %s changes the settings %v, want exactly one", field.Name, changed)
			}
			value.SetZero()
		}
	}
	check(reflect.ValueOf(&s).Elem())
}

func TestEverySettingHasItsAuthor(t *testing.T) {
	s, _ := applyAll(t, NewState(), members...)
	for _, x := range GroupSettings(new(s.Groups[1])) {
		set := GroupSet{Group: 1, By: UserAuthor("anna")}
		must(t, set.Assign(x.Key+"="+x.Get()))
		next, _ := applyAll(t, s, set)
		if len(next.Authors) != 1 || next.Authors[GroupKey(1, x.Key)].By != UserAuthor("anna") ||
			!cmp.Equal(next.Groups, s.Groups) {
			t.Errorf("%s: authors %v, group %+v", x.Key, next.Authors, next.Groups[1])
		}
	}
	put := SettingsPut{Settings: s.Cluster.Settings, By: UserAuthor("anna")}
	put.Settings.TTL++
	s, _ = applyAll(t, s, put)
	if len(s.Authors) != 1 || s.Authors["ttl"].By != UserAuthor("anna") {
		t.Errorf("authors %v", s.Authors)
	}
}

func TestInvalidSettingsAreRefused(t *testing.T) {
	for _, bad := range []string{
		"ttl", "ttl=3s", "ttl=5", "ttl=", "tll=5s", "maximum_lag=-1", "maximum_lag=1.5MB", "maximum_lag=99999999999TB",
		"leader_avoid=perhaps", "databases=,", "databases=a,a",
		"databases=template1", `databases=a"b`, "default_mode=sync", "degrade_after=1ms",
		"backup=barman", "backup=backup.sh", "backup=", "backup_name=a,a", "backup_name=a,,b", "backup_name=%x-%g",
		"backup_name=..", "backup_name=a1,a%g",
		"backup_name=a/%g", "backup_at=25:00", "backup_at=1", "backup_at=",
		"backup_full_every=1m", "backup_keep=0", "backup_keep=many", "restore_test_every=1s",
		"restore_test_every=weekly", "restore_point_every=0s", "restore_point_every=1500ms",
	} {
		s := DefaultSettings()
		require.Error(t, ClusterSettings(&s).Assign(bad), bad)
		if diff := cmp.Diff(DefaultSettings(), s); diff != "" {
			t.Errorf("%s changed something: %s", bad, diff)
		}
	}
}

func TestBackupSettings(t *testing.T) {
	var s Settings
	for _, set := range []string{
		"backup=/opt/takeoff", "backup_name=shop-%g", "backup_at=23:30",
		"backup_full_every=72h", "backup_keep=5", "restore_test_every=168h",
	} {
		require.NoError(t, ClusterSettings(&s).Assign(set))
	}
	want := Backups{
		Tool: "/opt/takeoff", Name: "shop-%g", At: "23:30", FullEvery: 72 * time.Hour, Keep: 5,
		TestEvery: 7 * 24 * time.Hour,
	}
	if diff := cmp.Diff(want, s.Backups); diff != "" {
		t.Error(diff)
	}
	for _, off := range []string{"backup=off", "backup_name=", "backup_at=off", "restore_test_every=off"} {
		require.NoError(t, ClusterSettings(&s).Assign(off))
	}
	require.Empty(t, s.Backups.Tool, "off: %+v", s.Backups)
	require.Empty(t, s.Backups.Name, "off")
	require.Equal(t, Never, s.Backups.At, "off")
	require.Zero(t, s.Backups.TestEvery, "off")
	require.True(t, s.Backups.SkipFirstTest, "off: %+v", s.Backups)
}

func TestReplicaSettings(t *testing.T) {
	var s Settings
	for _, tc := range []struct {
		set     string
		ok      bool
		sources string
		rate    int64
	}{
		{"replica_sources=backup", true, "backup", 0},
		{"replica_sources=basebackup", false, "backup", 0},
		{"replica_sources=auto", true, "auto", 0},
		{"replica_max_rate=50MB", true, "auto", 50 << 20},
		{"replica_max_rate=100", false, "auto", 50 << 20}, // pg_basebackup would refuse this rate and the next.
		{"replica_max_rate=2GB", false, "auto", 50 << 20},
		{"replica_max_rate=off", true, "auto", 0},
	} {
		err := ClusterSettings(&s).Assign(tc.set)
		require.Equal(t, tc.ok, err == nil, tc.set)
		require.Equal(t, tc.sources, s.ReplicaSources, tc.set)
		require.Equal(t, tc.rate, s.ReplicaMaxRate, tc.set)
	}
}

// setLinkSecurity returns a command that sets postgresql_tls.
func setLinkSecurity(l LinkSecurity) SettingsPut {
	s := DefaultSettings()
	s.PostgresTLS, s.ClosedByDefault = l, false
	return SettingsPut{Settings: s}
}

func TestLinkSecurityChangesOneStepAtATime(t *testing.T) {
	for _, tc := range []struct {
		from, to LinkSecurity
		ok       bool
	}{
		{LinksOff, LinksOn, false},
		{LinksOn, LinksOff, false},
		{LinksOff, LinksBoth, true},
		{LinksBoth, LinksOn, true},
		{LinksOn, LinksBoth, true},
		{LinksBoth, LinksOff, true},
		{LinksBoth, "", false},
		{LinksOn, LinksOn, true},
		{LinksBoth, "sometimes", false},
	} {
		s := NewState()
		s.Cluster.Settings = setLinkSecurity(tc.from).Settings
		b, err := Encode(setLinkSecurity(tc.to), "", testTime)
		must(t, err)
		if _, res := Apply(s, 1, b); res.OK != tc.ok {
			t.Errorf("from %q to %q: %+v", tc.from, tc.to, res)
		}
	}
}

// A zero does not stand for the default. With backup_keep 0, for example, retention would keep no backup.
func TestSettingsPutValidatesChangedValues(t *testing.T) {
	s, _ := applyAll(t, NewState(), boot)
	for key, change := range map[string]func(*Settings){
		"unhealthy_after":    func(s *Settings) { s.UnhealthyAfter = 0 },
		"unhealthy_cooldown": func(s *Settings) { s.UnhealthyCooldown = 0 },
		"backup_keep":        func(s *Settings) { s.Backups.Keep = 0 },
		"backup_full_every":  func(s *Settings) { s.Backups.FullEvery = 0 },
		"backup_at":          func(s *Settings) { s.Backups.At = "" },
		"restore_point":      func(s *Settings) { s.Backups.PointEvery = -1 },
		"default_mode":       func(s *Settings) { s.DefaultMode = "" },
	} {
		next, res := applyAll(t, s, s.Cluster.ReplaceSettings(with(s.Cluster.Settings, change), UserAuthor("anna")))
		require.False(t, res.OK, "%s: %+v", key, res)
		require.True(t, strings.HasPrefix(res.Reason, "invalid value for "+key), "%s: %+v", key, res)
		require.True(t, cmp.Equal(next.Cluster, s.Cluster), key)
	}
}

func TestSettingsPutValidatesFieldsAndNotOnlyTheirText(t *testing.T) {
	s, _ := applyAll(t, NewState(), boot)
	twoDatabases := with(s.Cluster.Settings, func(s *Settings) { s.Databases = []string{"a", "b"} })
	s, _ = applyAll(t, s, s.Cluster.ReplaceSettings(twoDatabases, UserAuthor("anna")))
	for name, tc := range map[string]struct {
		change func(*Settings)
		want   bool
	}{
		"comma":          {func(s *Settings) { s.Databases = []string{"a,b"} }, true},
		"space":          {func(s *Settings) { s.Databases = []string{" c"} }, true},
		"empty name":     {func(s *Settings) { s.Databases = []string{""} }, false},
		"tool named off": {func(s *Settings) { s.Backups.Tool = "off" }, false},
		"empty list":     {func(s *Settings) { s.Databases = []string{} }, true},
		"tool":           {func(s *Settings) { s.Backups.Tool = PgBackRest }, true},
	} {
		_, res := applyAll(t, s, s.Cluster.ReplaceSettings(with(s.Cluster.Settings, tc.change), UserAuthor("anna")))
		if res.OK != tc.want {
			t.Errorf("%s: %+v", name, res)
		}
	}
}

func TestClusterName(t *testing.T) {
	c := Cluster{ID: "04e61c3c-1111"}
	for _, name := range []string{"15-main", "pg_shop.prod", "Shop", strings.Repeat("a", 63)} {
		err := ClusterSettings(&c.Settings).Set("name", name)
		require.NoError(t, err, name)
		require.Equal(t, name, c.DisplayName(), name)
	}
	for _, name := range []string{"-rf", "..", "a b", "a/b", "a\n", strings.Repeat("a", 64)} {
		require.Error(t, ClusterSettings(&c.Settings).Set("name", name), name)
	}
	if err := ClusterSettings(&c.Settings).Set("name", ""); err != nil || c.DisplayName() != "04e61c3c" {
		t.Errorf("a cluster without a name is shown as %q: %v", c.DisplayName(), err)
	}
}
