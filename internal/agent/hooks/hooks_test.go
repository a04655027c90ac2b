package hooks

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"matriarch/fsm"
	"matriarch/internal/agent"
	"matriarch/internal/config"
)

// fakeExecutor records the hooks that it is asked to run. The hook named by fails returns an error.
type fakeExecutor struct {
	names []string
	env   map[string][]string
	fails string
	calls chan string
}

func (r *fakeExecutor) RunHook(_ context.Context, name string, argv, env []string) error {
	r.names = append(r.names, name)
	r.env[name] = env
	if r.calls != nil {
		r.calls <- name + " " + strings.Join(argv, " ")
	}
	if name == r.fails {
		return errors.New("no")
	}
	return nil
}

func epochOf(n uint64) fsm.Epoch { return fsm.Epoch{Inc: 1, N: n} }

// topologyWithGrants returns the topology of node b. With cleanShutdown, the first holder has released its lease.
func topologyWithGrants(grants []fsm.Grant, cleanShutdown bool) agent.Topology {
	r := agent.Topology{Self: "b", Group: fsm.Group{ID: 3, Epoch: grants[len(grants)-1].Epoch, Grants: grants}}
	if cleanShutdown {
		r.Group.Shutdown = &fsm.CleanShutdown{Epoch: grants[0].Epoch}
	}
	for _, id := range []fsm.NodeID{"a", "b", "c"} {
		r.Members = append(r.Members, fsm.Node{ID: id, Name: "host-" + string(id), Postgres: string(id) + ":5432"})
	}
	return r
}

func TestPrePromote(t *testing.T) {
	all := config.Hooks{
		PrePromote: []string{"/p"}, FenceCommand: []string{"/f"}, FenceFailure: "refuse", Timeout: time.Second,
	}
	lenient := all
	lenient.FenceFailure = "ignore"
	current := fsm.Grant{Epoch: epochOf(9), Holder: "b"}
	crashed := []fsm.Grant{{Epoch: epochOf(8), Holder: "a", Timeline: 4}, current}
	for _, c := range []struct {
		name           string
		cfg            config.Hooks
		grants         []fsm.Grant
		cleanShutdown  bool
		fails          string
		want           []string
		wantOldPrimary string
		wantErr        bool
	}{
		{"nothing configured", config.Hooks{Timeout: time.Second}, crashed, false, "", nil, "", false},
		{"after a failure", all, crashed, false, "", []string{"fence_command", "pre_promote"}, "host-a", false},
		{"after a switchover", all, crashed, true, "", []string{"pre_promote"}, "", false},
		{
			"this node was the previous primary", all,
			[]fsm.Grant{{Epoch: epochOf(8), Holder: "b", Timeline: 4}, current},
			false, "",
			[]string{"pre_promote"},
			"", false,
		},
		{
			"an earlier candidate was never promoted", all,
			[]fsm.Grant{{Epoch: epochOf(7), Holder: "a", Timeline: 4}, {Epoch: epochOf(8), Holder: "c"}, current},
			false, "",
			[]string{"fence_command", "pre_promote"},
			"host-a", false,
		},
		{
			"the primary failed soon after a switchover", all,
			[]fsm.Grant{
				{Epoch: epochOf(7), Holder: "a", Timeline: 4}, {Epoch: epochOf(8), Holder: "c", Timeline: 5}, current,
			},
			true, "",
			[]string{"fence_command", "pre_promote"},
			"host-c", false,
		},
		{
			"the candidate of a switchover was never promoted", all,
			[]fsm.Grant{{Epoch: epochOf(7), Holder: "a", Timeline: 4}, {Epoch: epochOf(8), Holder: "c"}, current},
			true, "",
			[]string{"pre_promote"},
			"", false,
		},
		{"fence_command fails", all, crashed, false, "fence_command", []string{"fence_command"}, "host-a", true},
		{
			"fence_command fails and is ignored", lenient, crashed, false, "fence_command",
			[]string{"fence_command", "pre_promote"},
			"host-a", false,
		},
		{"pre_promote fails", all, crashed, true, "pre_promote", []string{"pre_promote"}, "", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := &fakeExecutor{env: map[string][]string{}, fails: c.fails}
			h := New(t.Context(), c.cfg, getScope, r, slog.New(slog.DiscardHandler))
			err := h.PrePromote(t.Context(), topologyWithGrants(c.grants, c.cleanShutdown), epochOf(9))
			if (err != nil) != c.wantErr {
				t.Errorf("error %v", err)
			}
			if diff := cmp.Diff(c.want, r.names); diff != "" {
				t.Error(diff)
			}
			if c.wantOldPrimary != "" &&
				!slices.Contains(r.env["fence_command"], "MATRIARCH_OLD_PRIMARY="+c.wantOldPrimary) {
				t.Errorf("environment %v", r.env["fence_command"])
			}
			if e := r.env["pre_promote"]; e != nil && !strings.Contains(strings.Join(e, " "), "MATRIARCH_NODE=host-b") {
				t.Errorf("environment %v", e)
			}
		})
	}
}

func TestSiteFailoverFencesOnlyItsOwnSite(t *testing.T) {
	const siteFailover = 11
	for _, c := range []struct {
		name        string
		holder      fsm.NodeID
		incarnation uint64
		isFenced    bool
	}{
		{"a primary of the former site", "a", 1, false},
		{"a primary that was removed since", "removed", 1, false},
		{"a primary of this site, in an unfinished site switchover", "c", 1, true},
		{"a primary of the former site, after a move back", "a", siteFailover, true},
	} {
		current := fsm.Grant{Epoch: fsm.Epoch{Inc: siteFailover, N: 9}, Holder: "b"}
		former := fsm.Grant{Epoch: fsm.Epoch{Inc: c.incarnation, N: 8}, Holder: c.holder, Timeline: 4}
		topology := topologyWithGrants([]fsm.Grant{former, current}, false)
		topology.SiteFailover = siteFailover
		topology.Members[0].Site = "far"
		r := &fakeExecutor{env: map[string][]string{}, fails: "fence_command"}
		cfg := config.Hooks{FenceCommand: []string{"/f"}, FenceFailure: "refuse", Timeout: time.Second}
		err := New(t.Context(), cfg, getScope, r, slog.New(slog.DiscardHandler)).PrePromote(t.Context(), topology,
			current.Epoch)
		if (err != nil) != c.isFenced {
			t.Errorf("%s: ran %v, with the error %v", c.name, r.names, err)
		}
	}
}

// TestNotify checks that Matriarch's and Patroni-style callbacks run one at a time, and that Notify never blocks.
func TestNotify(t *testing.T) {
	r := &fakeExecutor{env: map[string][]string{}, calls: make(chan string)}
	cb := config.Callbacks{OnStop: []string{"/s", "x"}, OnRoleChange: []string{"/c"}}
	h := New(t.Context(), config.Hooks{OnRoleChange: []string{"/r"}, Patroni: cb, Timeout: time.Second}, getScope, r,
		slog.New(slog.DiscardHandler))
	topology := topologyWithGrants([]fsm.Grant{{Epoch: epochOf(9), Holder: "b"}}, false)
	h.Notify(topology, agent.OnStop, "primary", epochOf(9))
	h.Notify(topology, agent.OnStart, "standby", epochOf(9)) // No hook is configured for this event.
	h.Notify(topology, agent.OnRoleChange, "standby", epochOf(9))
	for _, want := range []string{
		"patroni.on_stop /s x on_stop primary 0abc", "on_role_change /r",
		"patroni.on_role_change /c on_role_change replica 0abc",
	} {
		if got := <-r.calls; got != want {
			t.Errorf("ran %s, want %s", got, want)
		}
	}
	if e := r.env["patroni.on_role_change"]; !slices.Contains(e, "MATRIARCH_ROLE=standby") {
		t.Errorf("environment %v", e)
	}
	for range 100 { // The executor is blocked, but Notify must not block.
		h.Notify(topology, agent.OnStop, "primary", epochOf(9))
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	h.Drain(ctx)
	for count := 0; ; count++ { // The queued callbacks still run.
		select {
		case <-r.calls:
			continue
		case <-h.drained:
		}
		if count < maxQueued {
			t.Errorf("%d of %d were run", count, maxQueued)
		}
		return
	}
}

// TestBeforeStop checks the environment of the before_stop hook, and that a failing hook does not prevent the shutdown.
func TestBeforeStop(t *testing.T) {
	r := &fakeExecutor{env: map[string][]string{}, fails: "before_stop"}
	h := New(t.Context(), config.Hooks{BeforeStop: []string{"/b"}, Timeout: time.Second}, getScope, r,
		slog.New(slog.DiscardHandler))
	h.BeforeStop(t.Context(), topologyWithGrants([]fsm.Grant{{Epoch: epochOf(9), Holder: "b"}}, false), "primary")
	if e := r.env["before_stop"]; !slices.Contains(e, "MATRIARCH_ROLE=primary") ||
		!slices.Contains(e, "MATRIARCH_NODE=host-b") {
		t.Errorf("environment %v", e)
	}
}

func getScope() string { return "0abc" }

func TestFailureIsReportedUntilHookSucceeds(t *testing.T) {
	run := &fakeExecutor{env: map[string][]string{}}
	cfg := config.Hooks{PrePromote: []string{"/p"}, Timeout: time.Second}
	cfg.Patroni.OnStart = []string{"/s"}
	topology := topologyWithGrants([]fsm.Grant{{Epoch: epochOf(1), Holder: "b"}}, false)
	h := New(t.Context(), cfg, func() string { return "" }, run, slog.New(slog.DiscardHandler))
	expect := func(want ...fsm.Condition) {
		t.Helper()
		if got := h.ListFailures(); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
	run.fails = "pre_promote"
	_ = h.PrePromote(t.Context(), topology, epochOf(1))
	expect(fsm.HookFailed.With("pre_promote"))
	run.fails = "patroni.on_start"
	_ = h.PrePromote(t.Context(), topology, epochOf(1))
	h.Notify(topology, agent.OnStart, fsm.RolePrimary, epochOf(1))
	h.Drain(t.Context())
	expect(fsm.HookFailed.With("patroni.on_start"))
}
