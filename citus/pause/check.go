package pause

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"matriarch/citus"
	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/coded"
)

// RefusalKind classifies the reasons why clients cannot be paused for a switchover.
type RefusalKind string

const (
	// RefusalUnreachable means that a primary does not answer, so its pg_dist_node cannot be locked or its shard moves
	// cannot be listed.
	RefusalUnreachable RefusalKind = "unreachable"
	// RefusalUnsynced means that Citus has not yet synchronized a node's metadata.
	RefusalUnsynced RefusalKind = "unsynced"
	// RefusalRows means that a pg_dist_node row has a wrong address, or that a server is not the expected primary.
	RefusalRows RefusalKind = "rows"
	// RefusalMove means that a shard is being moved. The move holds locks that are needed to pause clients.
	RefusalMove RefusalKind = "move"
)

// Refusal is one reason not to begin a switchover now.
type Refusal struct {
	Kind     RefusalKind
	Database string
	Group    fsm.GroupID    // the group whose primary has the problem
	Findings []plan.Finding // the reason, followed by any transactions that cause it
}

// Check returns the reasons why the Citus metadata does not allow pausing clients for a switchover of the group. It
// takes no locks. It ignores blocking transactions, because Pause.Hold waits for them. The error is citus.ErrPaused if
// another pause is in progress, or the error of ctx.
func Check(
	ctx context.Context, pool *citus.Pool, term uint64, wants []plan.Wanted, group fsm.GroupID,
) ([]Refusal, error) {
	if pool.Gate.IsPaused() {
		return nil, citus.ErrPaused
	}
	observe := func(ctx context.Context, _ fsm.GroupID, at plan.Endpoint) (plan.Actual, error) {
		return pool.Dialer.ObserveOnce(ctx, term, at)
	}
	var out []Refusal
	for _, w := range wants {
		c := checker{want: w}
		var failed map[fsm.GroupID]error
		c.seen, failed = pool.Dialer.ObserveAll(ctx, w, observe)
		if ctx.Err() != nil {
			return nil, fmt.Errorf("could not check the Citus metadata of database %s: %w", w.Database, ctx.Err())
		}
		for _, g := range slices.Sorted(maps.Keys(failed)) {
			if g != group || g == 0 { // A pause does not use the switching worker's own metadata.
				c.refuse(RefusalUnreachable, g, plan.ReadFailed.With(failed[g]))
			}
		}
		c.checkServers()
		c.checkRows()
		if failed[0] == nil && c.seen[0].Extension != "" {
			c.checkMoves(pool.Admin.MovesRunning(ctx, w))
		}
		if i := slices.IndexFunc(c.refusals, func(r Refusal) bool { return r.Kind == RefusalUnsynced }); i >= 0 {
			lockers := metadata.FindMetadataLockers(ctx, w, c.seen, pool.Dialer.DialOnce)
			c.refusals[i].Findings = append(c.refusals[i].Findings, lockers...)
		}
		out = append(out, c.refusals...)
	}
	return out, nil
}

type checker struct {
	want     plan.Wanted
	seen     map[fsm.GroupID]plan.Actual
	refusals []Refusal
}

func (c *checker) refuse(kind RefusalKind, g fsm.GroupID, findings ...plan.Finding) {
	c.refusals = append(c.refusals, Refusal{Kind: kind, Database: c.want.Database, Group: g, Findings: findings})
}

// hasVersionMismatch reports whether Citus refuses to work on a primary because its versions differ. Citus then
// finishes no metadata sync and may refuse to list the shard moves. Neither must prevent the restart that is the
// remedy.
func (c *checker) hasVersionMismatch() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(c.seen)), plan.Actual.HasVersionMismatch)
}

func (c *checker) checkServers() {
	for _, g := range c.want.Groups() {
		if a, ok := c.seen[g]; ok && plan.IsWrongServer(c.want.Primaries[g], a) {
			c.refuse(RefusalRows, g, plan.UnexpectedPrimary.With(g, c.want.Primaries[g].Addr))
		}
	}
}

// checkRows records the reasons to refuse a switchover that pg_dist_node shows: a row with a wrong address on any
// primary, or a worker to which the coordinator has not yet copied the metadata.
func (c *checker) checkRows() {
	for _, on := range c.want.Groups() {
		a := c.seen[on]
		if a.LocalGroup != on {
			continue
		}
		for _, g := range c.want.Groups() {
			row, ok := a.PrimaryRow(g)
			if want := c.want.Primaries[g].Addr; ok && !want.IsZero() && row.Addr != want {
				c.refuse(RefusalRows, on, plan.AddressStale.With(row.NodeID, g, row.Addr, plan.OnGroup(on),
					coded.AsExpected(want)))
			}
			if ok && on == 0 && g != 0 && row.HasMetadata && !row.Synced && !c.hasVersionMismatch() {
				c.refuse(RefusalUnsynced, g, plan.Unsynced.With(g))
			}
		}
	}
}

// checkMoves records the running shard moves as reasons to refuse. They count during a version mismatch too, because
// each backend caches the result of Citus' version check, so a move that has started can continue.
func (c *checker) checkMoves(running []plan.Finding, err error) {
	if err != nil && !errors.Is(err, context.Canceled) && !c.hasVersionMismatch() {
		c.refuse(RefusalUnreachable, 0, plan.MovesUnknown.With(err))
	}
	for _, m := range running {
		c.refuse(RefusalMove, 0, m)
	}
}
