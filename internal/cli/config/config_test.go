package config

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
	"matriarch/internal/cli/clitest"
	"matriarch/internal/cli/cmdutil"
)

func TestConfigSet(t *testing.T) {
	f := clitest.NewFake()
	f.OnSubmit = func(r fsm.Command) (fsm.Result, error) { // the primaries make them
		for id, st := range f.Nodes {
			self := *st.Self
			self.Databases, st.Self = r.(fsm.SettingsPut).Settings.Databases, &self
			f.Nodes[id] = st
		}
		return fsm.Result{OK: true}, nil
	}
	if got := clitest.Invoke(t, f, "", "config", "set", "ttl=8s", "databases=app,web"); got.Code != 0 {
		t.Fatal(got)
	}
	want := fsm.DefaultSettings()
	want.TTL, want.Databases = 8*time.Second, []string{"app", "web"}
	if diff := cmp.Diff(want, f.Submitted[0].(fsm.SettingsPut).Settings); diff != "" {
		t.Error(diff)
	}
}

func TestConfigSetGroup(t *testing.T) {
	f := clitest.NewFake()
	if got := clitest.Invoke(t, f, "", "config", "set", "--group", "1", "mode=on", "strict=true", "synchronous_node_count=2", "maximum_lag_on_syncnode=16MB", "early_failover=false"); got.Code != 0 {
		t.Fatal(got)
	}
	want := fsm.GroupSet{Group: 1, Values: fsm.SettingValues{"mode": "on", "strict": "true", "synchronous_node_count": "2", "maximum_lag_on_syncnode": "16MB", "early_failover": "false"}, By: cmdutil.Operator()}
	if diff := cmp.Diff(want, f.Submitted[0].(fsm.GroupSet)); diff != "" {
		t.Error(diff)
	}
	for _, bad := range []string{"mode=sync", "strict=yes", "synchronous_node_count=0", "synchronous_node_count=x", "maximum_lag_on_syncnode=1XB", "ttl=5s", "mode"} {
		f := clitest.NewFake()
		if got := clitest.Invoke(t, f, "", "config", "set", "--group", "1", bad); got.Code == 0 || len(f.Submitted) != 0 {
			t.Errorf("%s: %+v", bad, got)
		}
	}
}

func TestConfigSetSaysWhatIsAGroups(t *testing.T) {
	got := clitest.Invoke(t, clitest.NewFake(), "", "config", "set", "mode=off")
	if got.Code != 2 || !strings.Contains(got.Err, "mode=off is for one group: name it with --group") {
		t.Errorf("%+v", got)
	}
}
