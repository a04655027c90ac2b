package postgres

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/agent"
	"matriarch/pgmanager"
	pghost "matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/settings"
)

// InitDB implements agent.Postgres.
func (p *Postgres) InitDB(ctx context.Context) error {
	_, err := p.m.Initializer.InitDB(ctx)
	return err
}

// IdentifySystem implements agent.Postgres.
func (p *Postgres) IdentifySystem(ctx context.Context) (string, fsm.Timeline, error) {
	c, err := p.m.Host.ControlData(ctx)
	if err != nil {
		return "", 0, err
	}
	return c.SystemID, c.LastTimeline(), nil
}

// InstallRestoredCopy implements agent.Postgres.
func (p *Postgres) InstallRestoredCopy(_ context.Context, restore string) error {
	return p.m.Restorer.InstallCopy(restore)
}

// CopyProgress implements agent.Postgres.
func (p *Postgres) CopyProgress() (copied, size int64) {
	if c := p.copied.Load(); c != nil {
		return c[0], c[1]
	}
	return 0, 0
}

// Rewind implements agent.Postgres.
func (p *Postgres) Rewind(ctx context.Context, src agent.RebuildSource, fork fsm.LSN) error {
	from, epoch, lineage := src.Node, src.Epoch, src.Lineage
	up, err := p.source(from, epoch)
	if err != nil {
		return err
	}
	up.Lineage = lineage
	defer p.copied.Store(nil)
	catchUp := func(ctx context.Context) error {
		p.copied.Store(nil)
		return p.catchUp(ctx, from, up)
	}
	return p.m.Rewinder.Rewind(ctx, up, fork, catchUp, func(done, total int64) { p.copied.Store(&[2]int64{done, total}) })
}

// catchUp starts a rewound server, and waits until it has what it lacks. Its name is not one that
// confirms commits. When that fails the server is stopped: what it holds is of no use.
func (p *Postgres) catchUp(ctx context.Context, from fsm.Node, up pghost.Upstream) (err error) {
	pass, err := p.m.Credentials.WriteCredential(up.Epoch, up.Security)
	if err != nil {
		return err
	}
	up.AppName, up.PassFile = "matriarch_rewound", pass
	start := func() error {
		if _, err := p.m.Applier.Apply(settings.Desired{Phase: pgconf.Closed, Upstream: &up, Security: up.Security}); err != nil {
			return err
		}
		p.remember(decide.Conf{Phase: decide.Closed, Upstream: from.ID, Epoch: up.Epoch})
		return p.sentinel.Start(ctx)
	}
	if err := start(); err != nil {
		return err
	}
	defer func() {
		if err == nil {
			return
		}
		sctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*immediateStopTimeout)
		defer cancel()
		err = errors.Join(err, p.sentinel.Stop(sctx, true))
	}()
	// As with any start, the second attempt goes without the settings and access rules that may have stopped the first.
	if err = p.answering(ctx, up); errors.Is(err, errServerEnded) && start() == nil {
		err = p.answering(ctx, up)
	}
	return err
}

var errServerEnded = errors.New("PostgreSQL ended: see its log")

// answering waits until the server lets its manager in, which takes the log of its source.
func (p *Postgres) answering(ctx context.Context, from pghost.Upstream) error {
	tick, ask := time.NewTicker(settlePoll), time.NewTicker(askEvery)
	defer tick.Stop()
	defer ask.Stop()
	for {
		o := p.m.Monitor.Observe(ctx)
		if o.Reachable {
			return nil
		}
		st, err := p.sentinel.Ping(ctx)
		if err != nil {
			return err
		}
		if st.Postmaster == 0 {
			return errServerEnded
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("PostgreSQL does not answer: %s: %w", o.Reason, ctx.Err())
		case <-ask.C:
			if err := p.hopeless(ctx, from); err != nil {
				return err
			}
		case <-tick.C:
		}
	}
}

// hopeless says why a rewound server that does not answer yet never will: it answers once it has replayed its source's log up to the end of the
// rewind. A source that cannot be asked is waited for.
func (p *Postgres) hopeless(ctx context.Context, from pghost.Upstream) error {
	c, err := p.m.Host.ControlData(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	if kept, err := pgmanager.KeepsWAL(ctx, p.m.Sessions, from, c.MinRecoveryEnd); err == nil && !kept {
		return fmt.Errorf("the source has removed the WAL that PostgreSQL needs to replay, up to %s", c.MinRecoveryEnd)
	}
	return nil
}

func (p *Postgres) source(from fsm.Node, epoch fsm.Epoch) (pghost.Upstream, error) {
	host, port, err := splitAddress(from.Postgres)
	if err != nil {
		return pghost.Upstream{}, err
	}
	return pghost.Upstream{Host: host, Port: port, Epoch: epoch, Security: pgconf.Security(p.security())}, nil
}

func splitAddress(addr string) (string, int, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return "", 0, fmt.Errorf("address %q of PostgreSQL: %w", addr, err)
	}
	n, err := strconv.Atoi(port)
	if err != nil {
		return "", 0, fmt.Errorf("address %q of PostgreSQL: %w", addr, err)
	}
	return host, n, nil
}
