package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/internal/util/tty"
	"matriarch/internal/view"
)

const (
	retryTimeout   = 30 * time.Second
	healthyTimeout = 90 * time.Second
	pollInterval   = 200 * time.Millisecond
)

// progress prints a status line. On a terminal it rewrites the line in place. On other outputs it prints a new line
// whenever the text changes.
type progress struct {
	w     io.Writer
	tty   bool
	began time.Time
	last  string
	width int
}

func newProgress(w io.Writer, began time.Time) *progress {
	return &progress{w: w, tty: tty.Of(w).Cursor, began: began}
}

func (p *progress) show(text string) {
	if !p.tty && text == p.last {
		return
	}
	p.last = text
	line := fmt.Sprintf("%5.1f s  %s", time.Since(p.began).Seconds(), text)
	if !p.tty {
		fmt.Fprintln(p.w, line)
		return
	}
	line = line[:min(len(line), max(tty.Of(p.w).Width-1, 0))]
	fmt.Fprintf(p.w, "\r%-*s", p.width, line)
	p.width = len(line)
}

func (p *progress) end() {
	if p.tty && p.width > 0 {
		fmt.Fprintln(p.w)
	}
}

// retry calls attempt until it succeeds, for up to retryTimeout. Requests can fail briefly while the Raft leader or a
// primary changes.
func retry(ctx context.Context, attempt func(context.Context) error) error {
	wait, cancel := context.WithTimeout(ctx, retryTimeout)
	defer cancel()
	var last error
	err := poll.Until(wait, pollInterval, func() (bool, error) { last = attempt(wait); return last == nil, nil })
	if err != nil {
		return errors.Join(ctx.Err(), fmt.Errorf("still failing after %s: %w", retryTimeout, last))
	}
	return nil
}

// waitFirstLeader waits until the first node is the Raft leader, so that the other nodes can join.
func (d *Demo) waitFirstLeader(ctx context.Context, began time.Time) error {
	p := newProgress(d.cfg.Out, began)
	defer p.end()
	p.show("starting the first node")
	ctx, cancel := context.WithTimeout(ctx, retryTimeout)
	defer cancel()
	var last error
	err := poll.Until(ctx, pollInterval/4, func() (bool, error) {
		st, _, err := d.fetchCluster(ctx)
		last = err
		return err == nil && st.Raft.Leads, d.checkAgentRuns(d.Nodes()[0])
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return message.Errorf("the first node does not answer after %s: %w:\nHINT: see %s",
			retryTimeout, last, d.Nodes()[0].logFile())
	}
	return err
}

// checkAgentRuns returns an error with the last line of the node's log if its agent has exited.
func (d *Demo) checkAgentRuns(n Node) error {
	if ids, err := n.currentPids(); err != nil || ids.Agent != 0 {
		return err
	}
	return fmt.Errorf("node %s has exited: %s (full log: %s)", n.Name, lastLine(n.logFile()), n.logFile())
}

func lastLine(file string) string {
	b, err := os.ReadFile(file)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(b)), "\n")
	return lines[len(lines)-1]
}

// waitHealthy waits until every node runs, every group has its primary and standbys, and the Citus metadata lists them.
// It returns the time that has elapsed since start.
func (d *Demo) waitHealthy(ctx context.Context, start time.Time) (time.Duration, error) {
	p := newProgress(d.cfg.Out, start)
	defer p.end()
	ctx, cancel := context.WithTimeout(ctx, healthyTimeout)
	defer cancel()
	c, err := d.openClient()
	if err != nil {
		return 0, err
	}
	defer c.Close()
	last := "no node answers"
	err = poll.Until(ctx, pollInterval, func() (bool, error) {
		st, err := c.Cluster(ctx)
		if err != nil {
			p.show("waiting for an answer")
			return false, nil //nolint:nilerr // nodes may be silent while they start
		}
		f := view.NewCluster(st)
		if len(f.HealthProblems) > 0 {
			last = strings.Join(f.HealthProblems, "; ")
		}
		healthy := f.Healthy && len(f.Members) == len(d.Nodes()) && !isAwaitingStandbys(st)
		p.show(formatProgress(f, len(d.Nodes()), healthy))
		return healthy, nil
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return 0, message.Errorf("the cluster is not healthy after %s: %s;\nHINT: logs are in %s/*/matriarch.log",
			fsm.FormatDuration(healthyTimeout), last, d.cfg.Dir)
	}
	return time.Since(start), err
}

// formatProgress returns one line that counts the responding nodes, the groups that accept writes, and the synchronous
// standbys.
func formatProgress(f view.Cluster, nodes int, healthy bool) string {
	open := 0
	streaming := 0
	silent := 0
	for _, g := range f.Groups {
		if g.Open {
			open++
		}
	}
	for _, m := range f.Members {
		switch {
		case m.Silent:
			silent++
		case m.Role == view.RoleQuorumStandby && m.State == fsm.StateStreaming:
			streaming++
		}
	}
	text := fmt.Sprintf("%d of %d nodes, %d of 3 groups writable, %d of %d standbys synchronous",
		len(f.Members)-silent, nodes, open, streaming, nodes-3)
	if healthy {
		return text + ", registered with Citus: healthy"
	}
	return text
}

// isAwaitingStandbys reports whether a worker takes no shards yet, so that the demo's table would leave it out.
func isAwaitingStandbys(st view.Status) bool {
	if st.Metadata == nil {
		return false
	}
	for _, database := range st.Metadata.Rows {
		if len(database.AwaitingStandbys) > 0 {
			return true
		}
	}
	return false
}
