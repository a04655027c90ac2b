package agent

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// TestRestartOfAStandby checks that Restart stops a standby, which the agent then starts again, and that a primary
// refuses the request.
func TestRestartOfAStandby(t *testing.T) {
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
	}, func(b *fixture) {
		time.Sleep(time.Second)
		require.NoError(b.t, b.agent.Restart(context.Background()))
		time.Sleep(time.Second)
		if b.count("stop") != 1 || b.count("start") == 0 {
			b.t.Errorf("calls %v", b.calls)
		}
	})
	withAgent(t, "b", func(b *fixture) { // The request arrives while a job is running.
		asStandby(b)
		b.obs.Conf.Upstream, b.obs.PG.Streaming, b.obs.PG.ReplayComplete = "", false, true
		b.hooks["configure"] = func(context.Context) error { time.Sleep(2 * time.Second); return nil }
	}, func(b *fixture) {
		time.Sleep(time.Second)
		if err := b.agent.Restart(context.Background()); err != nil || time.Since(b.began) < 2*time.Second {
			b.t.Errorf("%v after %s, calls %v", err, time.Since(b.began), b.calls)
		}
	})
	withAgent(t, "a", asPrimary, func(b *fixture) {
		time.Sleep(time.Second)
		if err := b.agent.Restart(context.Background()); err == nil || b.count("stop") != 0 {
			b.t.Errorf("%v, calls %v", err, b.calls)
		}
	})
}

func TestReinit(t *testing.T) {
	withAgent(t, "b", asStandby, func(b *fixture) {
		time.Sleep(time.Second)
		require.NoError(b.t, b.agent.Reinit(context.Background(), ReinitRequest{}))
		time.Sleep(time.Second)
		b.assertOrder("stop immediate=false", "clone a 1.1 prefix=")
	})
	withAgent(t, "b", func(b *fixture) {
		asStandby(b)
		b.obs.PG.Streaming = false
	}, func(b *fixture) {
		time.Sleep(time.Second)
		if err := b.agent.Reinit(context.Background(), ReinitRequest{OneCopy: true}); err == nil ||
			!strings.Contains(err.Error(), "no other node has") {
			b.t.Errorf("reinit of a standby that is not streaming, without retaining its data: %v", err)
		}
	})
	withAgent(t, "a", asPrimary, func(b *fixture) {
		time.Sleep(time.Second)
		if err := b.agent.Reinit(context.Background(), ReinitRequest{}); err == nil ||
			b.count("stop")+b.count("clone") != 0 {
			b.t.Errorf("%v, calls %v", err, b.calls)
		}
	})
}

func TestResolveCloneSource(t *testing.T) {
	s := startState()
	s.Nodes["c"] = fsm.Node{ID: "c", Name: "c", Report: fsm.Report{State: "streaming", Epoch: epochN(1)}}
	s.Nodes["w"] = fsm.Node{ID: "w", Name: "w", Group: 1}
	s.Groups[1] = fsm.Group{ID: 1}
	for _, c := range []struct {
		self, from, want fsm.NodeID
	}{
		{"b", "", "a"},
		{"b", "c", "c"},
		{"c", "b", ""}, // b is not streaming.
		{"b", "b", ""},
		{"b", "w", ""},
		{"b", "unknown", ""},
		{"a", "", ""}, // a is the primary.
		{"w", "", ""}, // The group of w has no primary.
	} {
		if got, err := ResolveCloneSource(s, c.self, c.from); (err == nil) != (c.want != "") ||
			(err == nil && got.ID != c.want) {
			t.Errorf("%s from %q: %s, %v; want %q", c.self, c.from, got.ID, err, c.want)
		}
	}
	// A strict primary may accept no clients until its only standby has been cloned.
	for _, isStrict := range []bool{false, true} {
		g := s.Groups[0]
		g.Sync.Confirmed, g.Strict = fsm.Epoch{}, isStrict
		s.Groups[0] = g
		if _, err := ResolveCloneSource(s, "b", ""); (err == nil) != isStrict {
			t.Errorf("primary not open, strict %t: %v", isStrict, err)
		}
	}
}
