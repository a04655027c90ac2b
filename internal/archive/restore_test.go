package archive

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"matriarch/fsm"
)

// TestOldStateDropsNoWAL: an agent that replays the Raft log passes through states that do not know the timeline of a file.
func TestOldStateDropsNoWAL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "a")
		current, pushed := make(chan error), ""
		r.cfg.Current = func(context.Context) error { return <-current }
		r.store.push = func(_ context.Context, name string) error { pushed = name; return nil }
		got := r.hand(t.Context(), name(3, 9))
		r.waits(got)
		r.change(func(g *fsm.Group) {
			g.Epoch, g.Lease.Epoch = ep(2), ep(2)
			g.Grants = append(g.Grants, fsm.Grant{Epoch: ep(2), Holder: "a", Timeline: 3, Parent: 2, Fork: 8 * size})
		})
		close(current)
		if r.want(got, 0); pushed != name(3, 9) {
			t.Errorf("archived %q", pushed)
		}
	})
}

// TestWALForARestore: a fork's segment stands in for its lost successor up to the fork, and a damaged file ends the restore.
func TestWALForARestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, "a")
		r.change(func(g *fsm.Group) { g.Grants = append(g.Grants, fsm.Grant{Epoch: ep(2), Holder: "b"}) }) // b was lost before its promotion
		r.store.get = func(context.Context, string) error { return nil }
		ask := func(name string) int { return r.past(t.Context(), request{Do: past, Name: name, Path: "x"}).Code }
		if code := ask(name(1, 3)); code != 0 || r.pg.kept != 100 {
			t.Errorf("code %d, %d bytes kept", code, r.pg.kept)
		}
		r.change(archived(2, 5))
		if code := ask(name(1, 3)); code != failed {
			t.Errorf("its successor is archived: code %d", code)
		}
		r.store.get = func(context.Context, string) error { return errors.New("damaged") }
		if code := ask(name(2, 4)); code != endsNow {
			t.Errorf("a damaged file: code %d", code)
		}
		r.store.get = func(ctx context.Context, _ string) error { <-ctx.Done(); return context.Cause(ctx) }
		if code := ask(name(2, 4)); code != endsNow {
			t.Errorf("a repository that hangs: code %d", code)
		}
	})
}
