package citus_test

import (
	"context"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/citus/metadata"
	"matriarch/test/harness/citustest"
)

// beforeQuery is a pgx.QueryTracer that is called with the text of each query, before the query is sent.
type beforeQuery func(sql string)

func (f beforeQuery) TraceQueryStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceQueryStartData) context.Context {
	f(data.SQL)
	return ctx
}

func (beforeQuery) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

// TestObservationNoticesUndoneChange changes pg_dist_node while a session observes it, and then changes it back. The
// session must not keep the rows that it has read in between.
func TestObservationNoticesUndoneChange(t *testing.T) {
	t.Parallel()
	f := citustest.NewCluster(t, 0)
	coordinator := f.Servers[0]
	config := coordinator.Session(citustest.AppDB).Config()
	hasChanged := false
	config.Tracer = beforeQuery(func(sql string) {
		if strings.Contains(sql, "noderack") && !hasChanged {
			hasChanged = true
			coordinator.Exec(citustest.AppDB, "UPDATE pg_dist_node SET noderack = 'other'")
		}
	})
	conn, err := pgx.ConnectConfig(t.Context(), config)
	require.NoError(t, err)
	defer conn.Close(t.Context())
	session := &metadata.Session{Conn: conn}
	observeRack := func() string {
		actual, err := f.Pool.Dialer.ObserveSession(t.Context(), session)
		require.NoError(t, err)
		return actual.Rows[0].Rack
	}

	require.Equal(t, "other", observeRack())
	coordinator.Exec(citustest.AppDB, "UPDATE pg_dist_node SET noderack = 'default'")
	require.Equal(t, "default", observeRack())
}
