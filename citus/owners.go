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
	"matriarch/pgmanager/pgformat"
)

// tableOwner is a PostgreSQL role that owns distributed tables, and that may be unable to connect between nodes because
// Matriarch's rules in pg_hba.conf do not admit the role.
type tableOwner struct {
	group    fsm.GroupID // the group whose primary was queried
	name     string
	table    string // one of its tables
	canLogin bool
}

// problem returns the diagnostic that explains why the server at addr has refused the table owner's login.
func (o tableOwner) problem(addr plan.Addr, usesCertificates bool) plan.Finding {
	code := plan.OwnerWithoutPassword
	switch {
	case !o.canLogin:
		code = plan.OwnerCannotLogIn
	case usesCertificates:
		code = plan.OwnerWithoutLinkRole
	}
	return code.With(o.name, o.table, o.group, addr, pgformat.QuoteIdent(o.name))
}

// findRefusedOwners reports the roles that own distributed tables but cannot connect from one node to another. Citus
// creates, copies and moves a table as its owner, so one such role makes create_distributed_table and rebalancing fail
// for all roles.
func (adm *Admin) findRefusedOwners(
	ctx context.Context, want plan.Wanted, seen map[fsm.GroupID]plan.Actual,
) []plan.Finding {
	if seen[0].Extension == "" {
		return nil
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	var found []tableOwner
	for g, at := range want.PrimaryEndpoints() {
		if a := seen[g]; a.Extension == "" || a.LocalGroup != g {
			continue
		}
		wg.Go(func() {
			owners, _ := adm.listOwnersWithoutCredentials(ctx, g, at) // The status already reports a failed server.
			mu.Lock()
			defer mu.Unlock()
			found = append(found, owners...)
		})
	}
	wg.Wait()
	if len(found) == 0 {
		return nil
	}
	slices.SortFunc(found, func(a, b tableOwner) int {
		return strings.Compare(fmt.Sprint(a.group, a.name), fmt.Sprint(b.group, b.name))
	})
	return adm.findFailedLogins(ctx, want, found)
}

// listOwnersWithoutCredentials lists the owners of distributed tables that cannot log in, or that have neither the
// right to use the cluster's certificates nor a password in pg_dist_authinfo.
func (adm *Admin) listOwnersWithoutCredentials(
	ctx context.Context, g fsm.GroupID, at plan.Endpoint,
) ([]tableOwner, error) {
	const sql = `WITH RECURSIVE linked AS (SELECT oid FROM pg_roles WHERE rolname = $1
			UNION SELECT m.member FROM pg_auth_members m JOIN linked l ON m.roleid = l.oid)
		SELECT r.rolname::text, min(t.logicalrelid::text), r.rolcanlogin
		FROM pg_dist_partition t JOIN pg_class c ON c.oid = t.logicalrelid JOIN pg_roles r ON r.oid = c.relowner
		WHERE r.rolname <> current_user AND NOT (r.rolcanlogin AND (EXISTS (SELECT FROM linked l WHERE l.oid = r.oid)
			OR EXISTS (SELECT FROM pg_dist_authinfo i WHERE i.rolename = r.rolname)))
		GROUP BY r.rolname, r.rolcanlogin`
	ctx, cancel := context.WithTimeout(ctx, adm.Dialer.Scale(metadata.ObserveTimeout))
	defer cancel()
	q, closeSession, err := adm.Dialer.DialOnce(ctx, at)
	if err != nil {
		return nil, err
	}
	defer closeSession()
	return metadata.Collect(ctx, q, func(o *tableOwner) []any {
		o.group = g
		return []any{&o.name, &o.table, &o.canLogin}
	}, sql, pgformat.LinkRole)
}

// findFailedLogins makes Citus connect from the coordinator as each table owner, and returns the failures. The real
// attempt is needed because the user's own rules in pg_hba.conf may admit the owner.
func (adm *Admin) findFailedLogins(
	ctx context.Context, want plan.Wanted, owners []tableOwner,
) (problems []plan.Finding) {
	const check = "SELECT citus_check_connection_to_node($1, $2::int)"
	// The status already reports a coordinator that does not answer.
	_ = adm.Dialer.Inspect(ctx, want.Primaries[0].Addr, want.Database, func(ctx context.Context, c *pgx.Conn) error {
		for _, o := range owners {
			at, ok := want.Primaries[o.group].Addr, false
			err := pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
				if _, err := tx.Exec(ctx, "SET LOCAL ROLE "+pgformat.QuoteIdent(o.name)); err != nil {
					return err
				}
				return tx.QueryRow(ctx, check, at.Host, at.Port).Scan(&ok)
			})
			if err == nil && !ok {
				problems = append(problems, o.problem(at, adm.Dialer.Security().UsesCertificates()))
			}
		}
		return nil
	})
	return problems
}
