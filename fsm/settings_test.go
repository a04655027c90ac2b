package fsm

import (
	"maps"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestOutdatedSettingsAreRefused(t *testing.T) {
	s, _ := applyAll(t, NewState(), boot)
	first := s.Cluster.ReplaceSettings(with(s.Cluster.Settings, func(s *Settings) { s.TTL = time.Minute }),
		UserAuthor("anna"))
	second := s.Cluster.ReplaceSettings(with(s.Cluster.Settings, func(s *Settings) { s.CheckTimeline = true }),
		UserAuthor("bob"))
	s, res := applyAll(t, s, first, second)
	if res.OK || !res.Conflict || s.Cluster.Settings.TTL != time.Minute || s.Cluster.Settings.CheckTimeline {
		t.Errorf("result %+v, settings %+v", res, s.Cluster.Settings)
	}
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
	if s, _ = applyAll(t, s, put); len(s.Authors) != 1 || s.Authors["ttl"].By != UserAuthor("anna") {
		t.Errorf("authors %v", s.Authors)
	}
}

func TestInvalidSettingsAreRefused(t *testing.T) {
	for _, bad := range []string{
		"ttl", "ttl=3s", "ttl=5", "ttl=", "tll=5s", "maximum_lag=-1", "maximum_lag=1.5MB", "maximum_lag=99999999999TB",
		"leader_avoid=perhaps", "databases=,", "databases=a,a",
		"databases=template1", "databases=a;b", "default_mode=sync", "degrade_after=1ms",
		"backup=barman", "backup=backup.sh", "backup=", "backup_name=a,a", "backup_name=a,,b", "backup_name=%x-%g",
		"backup_name=..", "backup_name=a1,a%g",
		"backup_name=a/%g", "backup_at=25:00", "backup_at=1", "backup_at=",
		"backup_full_every=1m", "backup_keep=0", "backup_keep=many", "restore_test_every=1s",
		"restore_test_every=weekly", "restore_point_every=0s", "restore_point_every=1500ms",
	} {
		s := DefaultSettings()
		if err := ClusterSettings(&s).Assign(bad); err == nil {
			t.Errorf("%s accepted", bad)
		}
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
		if err := ClusterSettings(&s).Assign(set); err != nil {
			t.Error(err)
		}
	}
	want := Backups{
		Tool: "/opt/takeoff", Name: "shop-%g", At: "23:30", FullEvery: 72 * time.Hour, Keep: 5,
		TestEvery: 7 * 24 * time.Hour,
	}
	if diff := cmp.Diff(want, s.Backups); diff != "" {
		t.Error(diff)
	}
	for _, off := range []string{"backup=off", "backup_name=", "backup_at=off", "restore_test_every=off"} {
		if err := ClusterSettings(&s).Assign(off); err != nil {
			t.Error(err)
		}
	}
	if s.Backups.Tool != "" || s.Backups.Name != "" || s.Backups.At != Never || s.Backups.TestEvery != 0 ||
		!s.Backups.SkipFirstTest {
		t.Errorf("off: %+v", s.Backups)
	}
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
		if err := ClusterSettings(&s).Assign(tc.set); (err == nil) != tc.ok || s.ReplicaSources != tc.sources ||
			s.ReplicaMaxRate != tc.rate {
			t.Errorf("%s: %q, %d: %v", tc.set, s.ReplicaSources, s.ReplicaMaxRate, err)
		}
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
		if res.OK || !strings.HasPrefix(res.Reason, "invalid value for "+key) || !cmp.Equal(next.Cluster, s.Cluster) {
			t.Errorf("%s: %+v", key, res)
		}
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
		"comma, with unchanged text": {func(s *Settings) { s.Databases = []string{"a,b"} }, false},
		"comma":                      {func(s *Settings) { s.Databases = []string{"c,d"} }, false},
		"space":                      {func(s *Settings) { s.Databases = []string{" c"} }, false},
		"empty name":                 {func(s *Settings) { s.Databases = []string{""} }, false},
		"tool named off":             {func(s *Settings) { s.Backups.Tool = "off" }, false},
		"empty list":                 {func(s *Settings) { s.Databases = []string{} }, true},
		"tool":                       {func(s *Settings) { s.Backups.Tool = PgBackRest }, true},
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
		if err := ClusterSettings(&c.Settings).Set("name", name); err != nil || c.DisplayName() != name {
			t.Errorf("%q became %q: %v", name, c.DisplayName(), err)
		}
	}
	for _, name := range []string{"-rf", "..", "a b", "a/b", "a\n", strings.Repeat("a", 64)} {
		if ClusterSettings(&c.Settings).Set("name", name) == nil {
			t.Errorf("%q was accepted", name)
		}
	}
	if err := ClusterSettings(&c.Settings).Set("name", ""); err != nil || c.DisplayName() != "04e61c3c" {
		t.Errorf("a cluster without a name is shown as %q: %v", c.DisplayName(), err)
	}
}
