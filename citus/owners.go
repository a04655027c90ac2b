package citus

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/pgmanager/pgformat"
)

// tableOwner is a PostgreSQL role that owns distributed tables, and that may be unable to connect between nodes because
// Matriarch's rules in pg_hba.conf do not admit the role.
type tableOwner struct {
	name     string
	table    string // one of its tables
	canLogin bool
}

// problem returns the diagnostic that explains why the primary of group g has refused the table owner's login.
func (o tableOwner) problem(g fsm.GroupID, addr plan.Addr) plan.Finding {
	code := plan.OwnerWithoutPassword
	if !o.canLogin {
		code = plan.OwnerCannotLogIn
	}
	return code.With(coded.Role(o.name), coded.Relation(o.table), g, addr, pgformat.QuoteIdent(o.name))
}

// ownerCheck is the result of the Raft leader's last search for refused roles in one database.
type ownerCheck struct {
	at              time.Time
	passwordVersion int64 // the sum of all groups' plan.Actual.PasswordVersion
	refused         []plan.Finding
}

// checkOwners returns the refused roles of the round's database that clients can log in as. It searches again if a
// password has changed, or if the last result is older than the pool's OwnerCheckInterval. Only a complete search of
// all primaries replaces that result. A switchover that begins to pause clients cancels the search.
//
// A new primary may not have the old one's password file, so a change of primary makes the search due. It is left
// to the next round, because clients may be waiting for the addresses in other databases.
func (r *round) checkOwners(ctx context.Context, havePrimariesChanged bool) []plan.Finding {
	last := r.ownerChecks[r.want.Database]
	if havePrimariesChanged {
		r.ownerChecks[r.want.Database] = ownerCheck{refused: last.refused}
		return last.refused
	}
	if r.seen[0].Extension == "" {
		return nil
	}
	interval := r.OwnerCheckInterval
	if len(last.refused) > 0 { // An operator is waiting for the effect of a repair.
		interval /= 6
	}
	var version int64
	for _, a := range r.seen {
		version += a.PasswordVersion
	}
	isDue := time.Since(last.at) >= interval || version != last.passwordVersion
	if !isDue || len(r.seen) < len(r.want.PrimaryEndpoints()) {
		return last.refused
	}
	ctx, done := r.Gate.yieldToPause(ctx)
	defer done()
	refused, err := r.Admin.findRefusedRoles(ctx, r.want, r.seen, r.borrowSession)
	if err == nil {
		last.refused = slices.DeleteFunc(refused, func(f plan.Finding) bool { return !f.FailsQueries() })
	}
	last.at, last.passwordVersion = time.Now(), version
	r.ownerChecks[r.want.Database] = last
	return last.refused
}

// findRefusedRoles reports the roles as which Citus must connect from one node to another, but cannot. After an error,
// the list may be incomplete.
func (adm *Admin) findRefusedRoles(
	ctx context.Context, want plan.Wanted, seen map[fsm.GroupID]plan.Actual, open sessionOpener,
) ([]plan.Finding, error) {
	if seen[0].Extension == "" {
		return nil, nil
	}
	groups := listGroupsWithMetadata(want, seen)
	owners, ownersErr := adm.findRefusedOwners(ctx, want, groups, open)
	stale, err := adm.findStalePasswords(ctx, want, groups, open)
	return append(owners, stale...), errors.Join(ownersErr, err)
}

// findRefusedOwners reports the roles that own distributed tables but cannot connect from one node to another. Citus
// creates, copies and moves a table as its owner, so one such role makes create_distributed_table and rebalancing fail
// for all roles. After an error, the list may be incomplete.
func (adm *Admin) findRefusedOwners(
	ctx context.Context, want plan.Wanted, groups []fsm.GroupID, open sessionOpener,
) ([]plan.Finding, error) {
	var mu sync.Mutex
	var all metadata.Parallel
	found := map[string]tableOwner{}
	primaries := want.PrimaryEndpoints()
	for _, g := range groups {
		all.Go(func() error {
			owners, err := adm.listOwnersWithoutCredentials(ctx, primaries[g], open)
			mu.Lock()
			defer mu.Unlock()
			for _, o := range owners {
				if _, isKnown := found[o.name]; !isKnown || !o.canLogin {
					found[o.name] = o
				}
			}
			return err
		})
	}
	listErr := errors.Join(all.Wait()...)
	if len(found) == 0 {
		return nil, listErr
	}
	problems, err := adm.findFailedLogins(ctx, want, groups, found)
	return problems, errors.Join(listErr, err)
}

// ownersSQL reads pg_class in a subquery, because a join could scan the rows of all shards.
const ownersSQL = `SELECT r.rolname::text, min(t.logicalrelid::text), r.rolcanlogin
	FROM pg_dist_partition t JOIN pg_roles r ON r.oid = (SELECT relowner FROM pg_class WHERE oid = t.logicalrelid)
	WHERE r.rolname <> current_user AND NOT (r.rolcanlogin AND (r.rolname = $1
		OR EXISTS (SELECT FROM pg_dist_authinfo i WHERE i.rolename = r.rolname AND i.nodeid = 0)))
	GROUP BY r.rolname, r.rolcanlogin`

// listOwnersWithoutCredentials lists the owners of distributed tables that cannot log in, or that have no password for
// all nodes in pg_dist_authinfo. Matriarch itself maintains the credentials of the operator's superuser.
func (adm *Admin) listOwnersWithoutCredentials(
	ctx context.Context, at plan.Endpoint, open sessionOpener,
) ([]tableOwner, error) {
	ctx, cancel := context.WithTimeout(ctx, adm.Dialer.Scale(metadata.ObserveTimeout))
	defer cancel()
	q, closeSession, err := open(ctx, at)
	if err != nil {
		return nil, err
	}
	defer closeSession()
	return metadata.Collect(ctx, q, func(o *tableOwner) []any {
		return []any{&o.name, &o.table, &o.canLogin}
	}, ownersSQL, adm.Dialer.Superuser())
}

// findFailedLogins makes Citus connect from the coordinator to the given groups as each table owner, and returns each
// owner's first failure. The real attempt is needed because the user's own rules in pg_hba.conf may admit the owner.
func (adm *Admin) findFailedLogins(
	ctx context.Context, want plan.Wanted, groups []fsm.GroupID, owners map[string]tableOwner,
) (problems []plan.Finding, err error) {
	err = adm.Dialer.Inspect(ctx, want.Primaries[0].Addr, want.Database, func(ctx context.Context, c *pgx.Conn) error {
		for _, name := range slices.Sorted(maps.Keys(owners)) {
			for _, g := range groups {
				at := want.Primaries[g].Addr
				isRefused, err := isLoginRefused(ctx, c, name, at)
				if err != nil {
					return err
				}
				if isRefused {
					problems = append(problems, owners[name].problem(g, at))
					break
				}
			}
		}
		return nil
	})
	return problems, err
}

const checkConnectionSQL = "SELECT citus_check_connection_to_node($1, $2::int)"

// isLoginRefused reports whether Citus cannot connect from the server of c to addr as the role. It returns an error if
// Citus cannot connect as the session's own role either, because the cause is then not that role's credentials.
func isLoginRefused(ctx context.Context, c *pgx.Conn, role string, addr plan.Addr) (bool, error) {
	var connects bool
	err := pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "SET LOCAL ROLE "+pgformat.QuoteIdent(role)); err != nil {
			return err
		}
		return tx.QueryRow(ctx, checkConnectionSQL, addr.Host, addr.Port).Scan(&connects)
	})
	if err != nil || connects {
		return false, err
	}
	if err := c.QueryRow(ctx, checkConnectionSQL, addr.Host, addr.Port).Scan(&connects); err != nil || connects {
		return connects, err
	}
	return false, fmt.Errorf("could not connect from one node to %s", addr)
}
