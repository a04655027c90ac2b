package citus

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/pgsql"
	"matriarch/pgmanager/pgconf"
)

// owner is a role with distributed tables that a server does not let in by the rules that Matriarch writes.
type owner struct {
	group fsm.GroupID // of the server
	name  string
	table string // one of its tables
	login bool
}

func (o owner) text(at plan.Addr, certificates bool) string {
	role := pgconf.QuoteIdent(o.name)
	what := fmt.Sprintf("role %s owns table %s, and Citus cannot log in as it to group %d at %s: making, copying and moving tables fails for all roles; ", o.name, o.table, o.group, at)
	switch {
	case !o.login:
		return what + "run ALTER ROLE " + role + " LOGIN there and on all other groups"
	case certificates:
		return what + "run GRANT " + pgconf.LinkRole + " TO " + role + " there"
	}
	return what + "put its password into pg_dist_authinfo on every node"
}

// describeRefusedOwners names the roles that own distributed tables and cannot log in between the nodes. Citus makes, copies and moves a table as its
// owner, so one such role fails everybody's create_distributed_table and rebalance.
func (p *Admin) describeRefusedOwners(ctx context.Context, want plan.Wanted, seen map[fsm.GroupID]plan.Actual) []string {
	c, answers := seen[0]
	if !answers || c.Extension == "" {
		return nil
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	var found []owner
	for g, at := range want.PrimaryEndpoints() {
		if a := seen[g]; a.Extension == "" || a.LocalGroup != g {
			continue
		}
		wg.Go(func() {
			owners, err := p.listOwnersWithoutCredentials(ctx, at)
			if err != nil {
				return // the look that was there a moment ago says more
			}
			mu.Lock()
			defer mu.Unlock()
			for _, o := range owners {
				o.group = g
				found = append(found, o)
			}
		})
	}
	wg.Wait()
	if len(found) == 0 {
		return nil
	}
	slices.SortFunc(found, func(a, b owner) int { return strings.Compare(fmt.Sprint(a.group, a.name), fmt.Sprint(b.group, b.name)) })
	return p.tryOwners(ctx, want, found)
}

// listOwnersWithoutCredentials lists the owners that a server neither lets in by the cluster's certificates nor has a password for.
func (p *Admin) listOwnersWithoutCredentials(ctx context.Context, at plan.Endpoint) ([]owner, error) {
	const sql = `WITH RECURSIVE linked AS (SELECT oid FROM pg_roles WHERE rolname = $1
			UNION SELECT m.member FROM pg_auth_members m JOIN linked l ON m.roleid = l.oid)
		SELECT r.rolname::text, min(t.logicalrelid::text), r.rolcanlogin
		FROM pg_dist_partition t JOIN pg_class c ON c.oid = t.logicalrelid JOIN pg_roles r ON r.oid = c.relowner
		WHERE r.rolname <> current_user AND NOT (r.rolcanlogin AND (EXISTS (SELECT FROM linked l WHERE l.oid = r.oid)
			OR EXISTS (SELECT FROM pg_dist_authinfo i WHERE i.rolename = r.rolname)))
		GROUP BY r.rolname, r.rolcanlogin`
	ctx, cancel := context.WithTimeout(ctx, p.Dialer.Scale(metadata.ObserveTimeout))
	defer cancel()
	c, err := p.Dialer.Dial(ctx, 0, at.Addr, at.Database, metadata.CloseTimeout)
	if err != nil {
		return nil, err
	}
	defer pgsql.Close(c)
	rows, err := c.Query(ctx, sql, pgconf.LinkRole)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(r pgx.CollectableRow) (o owner, err error) {
		err = r.Scan(&o.name, &o.table, &o.login)
		return o, err
	})
}

// tryOwners has Citus connect as each of them from the coordinator, since lines of the user's in pg_hba.conf may let them in, and tells of those who
// fail.
func (p *Admin) tryOwners(ctx context.Context, want plan.Wanted, owners []owner) []string {
	ctx, cancel := context.WithTimeout(ctx, p.Dialer.Scale(metadata.ConnectTimeout+metadata.ObserveTimeout))
	defer cancel()
	at := want.PrimaryEndpoints()
	c, err := p.Dialer.Dial(ctx, 0, at[0].Addr, want.Database, metadata.CloseTimeout)
	if err != nil {
		return nil
	}
	defer pgsql.Close(c)
	var out []string
	for _, o := range owners {
		var ok bool
		err := pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, "SET LOCAL ROLE "+pgconf.QuoteIdent(o.name)); err != nil {
				return err
			}
			return tx.QueryRow(ctx, "SELECT citus_check_connection_to_node($1, $2::int)", at[o.group].Addr.Host, at[o.group].Addr.Port).Scan(&ok)
		})
		if err == nil && !ok {
			out = append(out, o.text(at[o.group].Addr, p.Dialer.Security().Certificates()))
		}
	}
	return out
}
