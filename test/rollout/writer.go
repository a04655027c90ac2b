package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/cli/demo/workload"
)

const (
	writeEvery = 10 * time.Millisecond
	writeLimit = 2 * time.Second // the timeout of one write, which a dead host adds to the gap
	password   = "rollout-0123456789"
)

// writer inserts numbers into a table of one group, using a multi-host connection string.
type writer struct {
	*workload.Writer
	group  int
	dsn    string
	window time.Time // when the current measurement started
}

// startWriter creates a role and a table on a group's primary, and starts a writer that uses them.
func (b *testbed) startWriter(ctx context.Context, from *host, group int) (*writer, error) {
	p, err := b.primary(ctx, from, group)
	if err != nil {
		return nil, err
	}
	if err := createWriterTable(ctx, p); err != nil {
		return nil, err
	}
	var hosts []string
	for _, h := range b.hosts {
		if h.group == group && h.suite == "bookworm" {
			hosts = append(hosts, h.ip())
		}
	}
	return connectWriter(ctx, group, hosts), nil
}

func createWriterTable(ctx context.Context, primary *host) error {
	sql := fmt.Sprintf(`CREATE ROLE rollout LOGIN PASSWORD '%s';
CREATE TABLE rollout (n bigint PRIMARY KEY, at timestamptz DEFAULT clock_timestamp());
GRANT ALL ON rollout TO rollout;`, password)
	_, err := primary.ssh(ctx, fmt.Sprintf(`cd /tmp; PGOPTIONS='-c citus.enable_ddl_propagation=off' \
setpriv --reuid postgres --regid postgres --init-groups psql -v ON_ERROR_STOP=1 -q -d app <<'X'
SET client_min_messages = error;
%s
X`, sql))
	return err
}

func connectWriter(ctx context.Context, group int, hosts []string) *writer {
	dsn := fmt.Sprintf("host=%s port=5432 user=rollout password=%s dbname=app "+
		"target_session_attrs=read-write connect_timeout=1 default_query_exec_mode=exec",
		strings.Join(hosts, ","), password)
	insert := func(ctx context.Context, c *pgx.Conn, n int64) error {
		_, err := c.Exec(ctx, "INSERT INTO rollout (n) VALUES ($1)", n)
		return err
	}
	opts := workload.Options{DSN: dsn, Interval: writeEvery, Timeout: writeLimit, Insert: insert}
	return &writer{
		group: group, dsn: dsn, window: time.Now(), Writer: workload.StartWriter(ctx, &workload.Ledger{}, opts),
	}
}

func (w *writer) startMeasurement() { w.window = time.Now() }

// measurement returns the longest write gap, the number of failed writes, and the first error since startMeasurement.
func (w *writer) measurement() (gap time.Duration, failed int, first string) {
	failures := w.Failures(w.window)
	if len(failures) > 0 {
		first = failures[0].Err.Error()
	}
	return w.LongestGap(w.window).Took, len(failures), first
}

// waitForWrite waits until the next write is acknowledged.
func (w *writer) waitForWrite(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := w.WaitAck(ctx, 1); err != nil {
		return fmt.Errorf("group %d does not accept writes: %w", w.group, err)
	}
	return nil
}

// check stops the writer and verifies that every acknowledged number is in the table.
func (w *writer) check(ctx context.Context) (string, error) {
	w.Stop()
	conn, err := pgx.Connect(ctx, w.dsn)
	if err != nil {
		return "", err
	}
	defer conn.Close(ctx)
	rows, err := conn.Query(ctx, "SELECT n FROM rollout")
	if err != nil {
		return "", err
	}
	present, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	t := w.Tally(present)
	if err == nil && t.Lost > 0 {
		err = fmt.Errorf("group %d lost %d of %d acknowledged writes", w.group, t.Lost, t.Acknowledged)
	}
	return fmt.Sprintf("group %d: %d acknowledged, none lost", w.group, t.Acknowledged), err
}
