package demo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/cli/demo/workload"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
)

// ErrLost means that rows whose inserts were acknowledged are missing from the table.
var ErrLost = errors.New("acknowledged writes were lost")

const (
	outageTimeout   = 40 * time.Second
	steadyWriteTime = time.Second // how long writes must succeed before and after an outage
)

// Show runs the whole demonstration. It starts the cluster, causes two outages while a client writes, and checks that
// no acknowledged row was lost. A switchover follows. Show then removes the cluster, unless the argument keep is true
// and the demonstration succeeded.
func (d *Demo) Show(ctx context.Context, keep bool) (err error) {
	if err := d.checkPrograms(); err != nil {
		return err
	}
	d.printf("Starting seven nodes in %s: a coordinator group of three, and two worker groups of two.", d.cfg.Dir)
	// Show removes its own cluster even after an interrupt, but never an existing one.
	if d.Exists() {
		return message.Errorf("%w in %s:\nHINT: remove it with 'matriarch demo down'", ErrExists, d.cfg.Dir)
	}
	defer func() {
		if !d.Exists() || (keep && err == nil) {
			return
		}
		if err != nil {
			d.saveLogs()
		}
		err = errors.Join(err, d.Down(context.WithoutCancel(ctx), false))
	}()
	took, err := d.Up(ctx, false)
	if err != nil {
		return err
	}
	d.printf("All nodes are healthy and registered after %.1f s.", took.Seconds())
	if err := d.printCluster(ctx); err != nil {
		return err
	}
	if err := d.runOutages(ctx); err != nil {
		return err
	}
	if err := d.runSwitchover(ctx); err != nil {
		return err
	}
	if err := d.printCluster(ctx); err != nil {
		return err
	}
	if keep {
		d.printf("The nodes keep running. Show them with 'matriarch demo status --dir %[1]s', and remove them with "+
			"'matriarch demo down --dir %[1]s'.", d.cfg.Dir)
	}
	return nil
}

// runOutages kills two primaries in turn while a client writes. It prints how long writes were unavailable and how many
// rows were lost.
func (d *Demo) runOutages(ctx context.Context) error {
	w, err := d.beginWriting(ctx)
	if err != nil {
		return err
	}
	defer w.Stop()
	worker, err := d.findPrimary(ctx, 1)
	if err != nil {
		return err
	}
	d.printf("Killing the postmaster of %s, primary of worker group 1.", worker.Name)
	gap1, err := d.causeOutage(ctx, w, worker, "postmaster")
	if err != nil {
		return err
	}
	d.printf("Writes were unavailable for %d ms.", gap1.Milliseconds())
	coordinator, err := d.findPrimary(ctx, 0)
	if err != nil {
		return err
	}
	d.printf("Killing all processes of %s, primary of the coordinator group.", coordinator.Name)
	gap2, err := d.causeOutage(ctx, w, coordinator, "")
	if err != nil {
		return err
	}
	d.printf("Writes were unavailable for %d ms. Starting %s again.", gap2.Milliseconds(), coordinator.Name)
	if err := d.restart(ctx, coordinator); err != nil {
		return err
	}
	w.Stop()
	t, err := d.tallyRows(ctx, w, "matriarch_demo")
	if err != nil {
		return err
	}
	d.printf("Write gap after the killed worker postmaster:  %5d ms", gap1.Milliseconds())
	d.printf("Write gap after the killed coordinator node:   %5d ms", gap2.Milliseconds())
	d.printf("acknowledged %d, present %d, lost %d", t.Acknowledged, t.Present, t.Lost)
	if t.Unknown > 0 {
		d.printf("(Inserts that got no answer: %d, of which %d committed. Either outcome is correct.)",
			t.Unknown, t.UnknownPresent)
	}
	if t.Lost > 0 || t.Unexpected > 0 {
		return fmt.Errorf("%w: %d of %d are missing; rows that no client wrote: %d",
			ErrLost, t.Lost, t.Acknowledged, t.Unexpected)
	}
	return nil
}

// beginWriting creates the distributed table, starts a client that inserts into it, and waits until inserts succeed.
func (d *Demo) beginWriting(ctx context.Context) (*workload.Writer, error) {
	dsn, err := d.dsn()
	if err != nil {
		return nil, err
	}
	citus, err := createTable(ctx, dsn)
	if err != nil {
		return nil, err
	}
	if strings.Contains(strings.ToLower(citus), "stand") {
		d.printf("NOTE: Citus is not installed, so a stand-in extension for tests is used: %s", citus)
	} else {
		d.printf("Citus version: %s.", citus)
	}
	d.printf("Created a distributed table. A client inserts a row every %s through the coordinator.", writeInterval)
	w := startWriter(ctx, dsn)
	if err := waitWriting(ctx, w); err != nil {
		w.Stop()
		return nil, err
	}
	return w, nil
}

// causeOutage kills the named process of the node n, or all its processes if processName is empty. It waits until
// writes succeed again and the cluster has recovered. It returns the longest time without an acknowledged write.
func (d *Demo) causeOutage(ctx context.Context, w *workload.Writer, n Node, processName string) (time.Duration, error) {
	from := time.Now()
	if err := d.Kill(n.Name, processName); err != nil {
		return 0, err
	}
	// Acknowledgements that were sent before the kill may still arrive.
	if !poll.Sleep(ctx, 100*time.Millisecond) {
		return 0, ctx.Err()
	}
	if err := waitWriting(ctx, w); err != nil {
		return 0, err
	}
	gap := w.LongestGap(from).Took
	return gap, d.waitRecovered(ctx)
}

// waitRecovered waits until every group accepts writes and the Citus metadata is in sync. If all nodes are reachable,
// every group must also have a synchronous standby.
func (d *Demo) waitRecovered(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, healthyTimeout)
	defer cancel()
	var last string
	err := poll.Until(ctx, pollInterval, func() (bool, error) {
		_, f, err := d.fetchCluster(ctx)
		if err != nil {
			return false, nil //nolint:nilerr // the next poll retries
		}
		hasSilentMember := slices.ContainsFunc(f.Members, func(m view.Member) bool { return m.Silent })
		for _, g := range f.Groups {
			if !g.Open || (len(g.Joint) > 0) || (g.Degraded && !hasSilentMember) {
				last = fmt.Sprintf("group %d: %s", g.ID, g.Reason)
				return false, nil
			}
		}
		return f.Metadata != nil && f.Metadata.Synced, nil
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("the cluster has not recovered after %s: %s", fsm.FormatDuration(healthyTimeout), last)
	}
	return err
}

func (d *Demo) printCluster(ctx context.Context) error {
	return retry(ctx, func(ctx context.Context) error {
		_, f, err := d.fetchCluster(ctx)
		if err == nil {
			d.cfg.PrintCluster(d.cfg.Out, f)
		}
		return err
	})
}

func (d *Demo) printf(format string, args ...any) { fmt.Fprintf(d.cfg.Out, format+"\n", args...) }

// restart starts a killed node and waits until the cluster is healthy.
func (d *Demo) restart(ctx context.Context, n Node) error {
	err := d.Start(n.Name)
	if err == nil {
		_, err = d.waitHealthy(ctx, time.Now())
	}
	return err
}
