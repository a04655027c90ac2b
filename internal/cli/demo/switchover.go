package demo

import (
	"context"
	"crypto/rand"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/cli/demo/workload"
	"matriarch/internal/util/pgxutil"
)

// runSwitchover switches the coordinator over while a client writes through a proxy, and prints the client's pause. It
// fails if the client gets an error, or if a row is missing.
func (d *Demo) runSwitchover(ctx context.Context) error {
	primary, err := d.findPrimary(ctx, 0)
	if err != nil {
		return err
	}
	w, err := d.startProxyWriter(ctx, primary)
	if err != nil {
		return fmt.Errorf("could not start the proxy's client: %w", err)
	}
	defer w.Stop()
	if err := waitWriting(ctx, w); err != nil {
		return err
	}
	d.printf("Switching the coordinator over from %s, while a client writes through the proxy.", primary.Name)
	from := time.Now()
	if _, err := d.runCommand(ctx, "switchover", "--config", primary.configFile(), "--group=0", "--yes"); err != nil {
		return err
	}
	if err := waitWriting(ctx, w); err != nil {
		return err
	}
	pause, failures := w.LongestGap(from).Took, len(w.Failures(from))
	if failures > 0 {
		return fmt.Errorf("%d inserts failed in the switchover: %w", failures, w.LastError())
	}
	w.Stop()
	t, err := d.tallyRows(ctx, w, "matriarch_demo_local")
	if err != nil {
		return err
	}
	d.printf("The client stayed connected: pause %d ms, errors %d, lost %d", pause.Milliseconds(), failures, t.Lost)
	if t.Lost > 0 {
		return ErrLost
	}
	_, err = d.waitHealthy(ctx, time.Now())
	return err
}

// startProxyWriter starts a client that logs in to the proxy of n as an ordinary role. Its table is not distributed,
// because the stand-in for Citus supports only the superuser.
func (d *Demo) startProxyWriter(ctx context.Context, n Node) (*workload.Writer, error) {
	dsn, err := d.dsn()
	if err != nil {
		return nil, err
	}
	conn, err := connect(ctx, dsn)
	if err != nil {
		return nil, err
	}
	defer pgxutil.Close(conn)
	password := rand.Text()
	if _, err := conn.Exec(ctx, "CREATE ROLE demo LOGIN PASSWORD '"+password+"'; "+
		"CREATE TABLE matriarch_demo_local (n bigint PRIMARY KEY); "+
		"GRANT INSERT ON matriarch_demo_local TO demo"); err != nil {
		return nil, err
	}
	return workload.StartWriter(ctx, &workload.Ledger{}, workload.Options{
		DSN:      fmt.Sprintf("postgres://demo:%s@%s/%s?sslmode=require", password, n.addr(proxyCoordinator), database),
		Interval: writeInterval, Timeout: outageTimeout,
		Insert: func(ctx context.Context, c *pgx.Conn, number int64) error {
			_, err := c.Exec(ctx, "INSERT INTO matriarch_demo_local VALUES ($1)", number)
			return err
		},
	}), nil
}
