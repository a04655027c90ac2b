package citus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/pgformat"
)

// CheckPoolers connects to each database through the connection pooler on each node, as Citus would, and checks that
// the pooler leads to that node's PostgreSQL. The poolers listen on poolerPort. The map servers gives the PostgreSQL
// address of each node, keyed by its name. The error names at most one failure for each node.
func (adm *Admin) CheckPoolers(
	ctx context.Context, poolerPort int, servers map[string]plan.Addr, databases []string,
) error {
	names := slices.Sorted(maps.Keys(servers))
	errs := make([]error, len(names))
	var wg sync.WaitGroup
	for i, name := range names {
		at := plan.Addr{Host: servers[name].Host, Port: poolerPort}
		var node errgroup.Group
		for _, database := range databases {
			node.Go(func() error { return adm.checkPooler(ctx, name, at, database) })
		}
		wg.Go(func() { errs[i] = metadata.Wrap(node.Wait(), "%s", name) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (adm *Admin) checkPooler(ctx context.Context, name string, at plan.Addr, database string) error {
	ctx, cancel := context.WithTimeout(ctx, adm.Dialer.Scale(metadata.ConnectTimeout+metadata.ObserveTimeout))
	defer cancel()
	cfg, err := adm.Dialer.ConnConfig(at, database)
	if err != nil {
		return err
	}
	// A pooler refuses startup parameters that it does not know.
	cfg.RuntimeParams = map[string]string{"application_name": "matriarch pool check"}
	cfg.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol
	c, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		return err
	}
	defer pgxutil.Close(c)
	var found string
	const query = "SELECT coalesce(nullif(current_setting('" + pgformat.NodeNameSetting + "', true), ''), " +
		"current_setting('cluster_name'))"
	if err := c.QueryRow(ctx, query).Scan(&found); err != nil {
		return fmt.Errorf("test query through the connection pool at %s failed in database %s: %w", at, database, err)
	}
	if found != name {
		return fmt.Errorf("the connection pool at %s connects to PostgreSQL on node %q instead of the local server",
			at, found)
	}
	return nil
}
