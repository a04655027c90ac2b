package demo

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/cli/demo/workload"
	"matriarch/internal/util/pgxutil"
)

const (
	writeInterval = 10 * time.Millisecond
	writeTimeout  = 2 * time.Second
	slots         = 64 // number of distribution column values, which spread over both worker groups
)

// dsn returns a connection string that reaches the coordinator's current primary.
func (d *Demo) dsn() (string, error) {
	var hosts []string
	for _, n := range d.Nodes() {
		if n.Group == 0 {
			hosts = append(hosts, n.postgresAddr())
		}
	}
	params, err := d.SuperuserParams()
	if err != nil {
		return "", err
	}
	params.Set("target_session_attrs", "read-write")
	params.Set("connect_timeout", "1")
	params.Set("application_name", "matriarch demo")
	u := url.URL{
		Scheme: "postgres", User: url.User("postgres"), Host: strings.Join(hosts, ","),
		Path: "/" + database, RawQuery: params.Encode(),
	}
	return u.String(), nil
}

// SuperuserParams returns the libpq TLS parameters for connecting to the demo cluster as the superuser. They name a
// client certificate in a node's state directory, because the superuser's password is not accepted over the network.
// The demo connects as the superuser because it may run on a fake Citus extension for tests, which supports no other
// role.
func (d *Demo) SuperuserParams() (url.Values, error) {
	for _, n := range d.Nodes() {
		dir := filepath.Join(n.stateDir(), "pg", "tls")
		if _, err := os.Stat(filepath.Join(dir, "superuser.key")); err == nil {
			return url.Values{
				"sslmode": {"verify-full"}, "sslrootcert": {filepath.Join(dir, "ca.crt")},
				"sslcert": {filepath.Join(dir, "superuser.crt")}, "sslkey": {filepath.Join(dir, "superuser.key")},
			}, nil
		}
	}
	return nil, errors.New("could not find the superuser's certificate in any node's state directory")
}

// startWriter starts a client that inserts rows into a distributed table through the coordinator's primary. After a
// failed insert, the client retries with the same distribution key, and so with the same worker group. Otherwise
// successful inserts into another worker group would hide the outage.
func startWriter(ctx context.Context, dsn string) *workload.Writer {
	slot := 0
	insert := func(ctx context.Context, c *pgx.Conn, n int64) error {
		_, err := c.Exec(ctx, "INSERT INTO matriarch_demo (slot, n) VALUES ($1, $2)", slot%slots, n)
		if err == nil {
			slot++
		}
		return err
	}
	opts := workload.Options{DSN: dsn, Interval: writeInterval, Timeout: writeTimeout, Insert: insert}
	return workload.StartWriter(ctx, &workload.Ledger{}, opts)
}

// waitWriting waits until writes work steadily, that is, until about one second's worth (steadyWriteTime) of new
// inserts have been acknowledged.
func waitWriting(ctx context.Context, w *workload.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, outageTimeout)
	defer cancel()
	if err := w.WaitAck(ctx, int(steadyWriteTime/writeInterval)); err != nil {
		return fmt.Errorf("writes did not resume within %s: %w", outageTimeout, err)
	}
	return nil
}

func connect(ctx context.Context, dsn string) (conn *pgx.Conn, err error) {
	err = retry(ctx, func(ctx context.Context) error { conn, err = pgx.Connect(ctx, dsn); return err })
	return conn, err
}

// tallyRows reads a table through the coordinator, and compares its rows with the inserts that w has recorded.
func (d *Demo) tallyRows(ctx context.Context, w *workload.Writer, table string) (workload.Tally, error) {
	dsn, err := d.dsn()
	if err != nil {
		return workload.Tally{}, err
	}
	conn, err := connect(ctx, dsn)
	if err != nil {
		return workload.Tally{}, fmt.Errorf("could not count the rows: %w", err)
	}
	defer pgxutil.Close(conn)
	rows, _ := conn.Query(ctx, "SELECT n FROM "+table)
	present, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	if err != nil {
		return workload.Tally{}, fmt.Errorf("could not count the rows: %w", err)
	}
	return w.Tally(present), nil
}

// createTable creates the distributed table, and returns the result of citus_version.
func createTable(ctx context.Context, dsn string) (string, error) {
	conn, err := connect(ctx, dsn)
	if err != nil {
		return "", fmt.Errorf("could not create the demo table: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	defer pgxutil.Close(conn)
	var citus string
	if err := conn.QueryRow(ctx, "SELECT citus_version()").Scan(&citus); err != nil {
		return "", fmt.Errorf("could not create the demo table: %w", err)
	}
	for _, sql := range []string{
		"SET citus.shard_count = 8",
		"CREATE TABLE matriarch_demo (slot int NOT NULL, n bigint NOT NULL, PRIMARY KEY (slot, n))",
		"SELECT create_distributed_table('matriarch_demo', 'slot')",
	} {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return "", fmt.Errorf("could not create the demo table: %w", err)
		}
	}
	return citus, nil
}
