package cmdutil

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/view"
	"matriarch/rpc"
)

// RestartStandby returns when the node streams again, so that a group loses one standby at a time.
func RestartStandby(c *cli.Context, f *Factory, cl Client, n fsm.Node) error {
	ctx, cancel := context.WithTimeout(c.Context, c.Duration("wait"))
	defer cancel()
	began := time.Now()
	before, err := cl.StatusOf(ctx, n)
	if err != nil {
		return fmt.Errorf("restart: %w", err)
	}
	if _, err := admin.RestartStandby.Send(ctx, cl, n, rpc.None{}); err != nil {
		return err
	}
	why := "it does not answer"
	err = admin.Poll(ctx, admin.Often, func() (ok bool, err error) {
		st, err := cl.StatusOf(ctx, n)
		if err != nil {
			return false, nil //nolint:nilerr // it may be busy
		}
		if ok, why, err = admin.Restarted(before.Self, st.Self); err != nil {
			return false, fmt.Errorf("restart %s: %w", n.Name, err)
		}
		if !ok {
			return false, nil
		}
		return true, CheckRestartedSettings(n, st)
	})
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		err = fmt.Errorf("restart %s: %s: see 'matriarch explain %s'", n.Name, why, n.Name)
	}
	if err != nil {
		return err
	}
	text := fmt.Sprintf("restarted %s, a standby of group %d, in %d ms", n.Name, n.Group, time.Since(began).Milliseconds())
	return f.Print(map[string]string{"done": text}, func(w io.Writer) { fmt.Fprintln(w, text) })
}

// RefreshReports asks every node for its own report, which is newer than what others have of it. Of a silent one theirs has to do.
func RefreshReports(ctx context.Context, cl Client, s *fsm.State) {
	nodes := slices.Collect(maps.Values(s.Nodes))
	var all sync.WaitGroup
	for i := range nodes {
		all.Go(func() {
			if own, err := cl.StatusOf(ctx, nodes[i]); err == nil && own.Self != nil {
				nodes[i].Report = own.Self.Report
			}
		})
	}
	all.Wait()
	s.Nodes = map[fsm.NodeID]fsm.Node{}
	for _, n := range nodes {
		s.Nodes[n.ID] = n
	}
}

// CheckRestartedSettings is an error for a server that runs again, but not with all that it was restarted for.
func CheckRestartedSettings(n fsm.Node, st view.Status) error {
	if st.Self == nil || !st.Self.Report.Conditions.Has(fsm.SettingsReverted) {
		return nil
	}
	return fmt.Errorf("restart %s: it runs again, but %s", n.Name, view.Describe(st.Self.Report.Conditions.Find(fsm.SettingsReverted)))
}
