package citus

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"matriarch/citus/metadata"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/pgmanager/pgformat"
)

// storedPassword is a role's row in one server's pg_dist_authinfo, with the role's verifier on that server.
type storedPassword struct{ role, authinfo, verifier string }

// storedPasswordsSQL lists the stored passwords of the operator's roles that clients can use in the database, by a
// login or through another role's parameter "role". The verifier of a role that cannot log in is empty.
const storedPasswordsSQL = `SELECT rolname::text, authinfo,
		coalesce((SELECT rolpassword FROM pg_authid a WHERE a.oid = r.oid AND logs_in), '')
	FROM pg_dist_authinfo JOIN pg_roles r ON rolname = rolename,
		LATERAL (SELECT rolcanlogin AND coalesce(rolvaliduntil > now(), true)) l (logs_in)
	WHERE nodeid = 0 AND rolname NOT IN (current_user, $1) AND NOT ` + pgformat.IsOwnRoleSQL + `
		AND has_database_privilege(r.oid, current_database(), 'CONNECT')
		AND (logs_in OR EXISTS (SELECT FROM pg_db_role_setting WHERE 'role=' || rolname = ANY (setconfig)))`

// findStalePasswords reports the roles whose stored password a primary refuses. It compares the passwords with the
// verifiers first, so that a healthy cluster sees no logins. After an error, the list may be incomplete.
func (adm *Admin) findStalePasswords(
	ctx context.Context, want plan.Wanted, groups []fsm.GroupID, open sessionOpener,
) (problems []plan.Finding, err error) {
	stored, primaries := make([][]storedPassword, len(groups)), want.PrimaryEndpoints()
	var all metadata.Parallel
	for i, g := range groups {
		all.Go(func() (err error) {
			stored[i], err = adm.listStoredPasswords(ctx, primaries[g], open)
			return err
		})
	}
	err = errors.Join(all.Wait()...)
	firstGroups := map[storedPassword]fsm.GroupID{} // Groups normally agree, and a comparison takes milliseconds.
	for i, g := range slices.Backward(groups) {
		for _, p := range stored[i] {
			firstGroups[p] = g
		}
	}
	suspects := map[string][]fsm.GroupID{}
	for p, g := range firstGroups {
		options, _ := pgformat.ParseConninfo(p.authinfo) // Citus refuses a row that cannot be parsed.
		if ctx.Err() == nil && !pgformat.VerifierMatches(p.verifier, options["password"]) {
			suspects[p.role] = append(suspects[p.role], g)
		}
	}
	for _, role := range slices.Sorted(maps.Keys(suspects)) {
		problem, loginErr := adm.tryStoredPassword(ctx, want, role, slices.Min(suspects[role]), groups)
		problems, err = append(problems, problem...), errors.Join(err, loginErr)
	}
	return problems, errors.Join(err, ctx.Err())
}

func (adm *Admin) listStoredPasswords(
	ctx context.Context, at plan.Endpoint, open sessionOpener,
) ([]storedPassword, error) {
	ctx, cancel := context.WithTimeout(ctx, adm.Dialer.Scale(metadata.ObserveTimeout))
	defer cancel()
	q, closeSession, err := open(ctx, at)
	if err != nil {
		return nil, err
	}
	defer closeSession()
	return metadata.Collect(ctx, q, func(p *storedPassword) []any {
		return []any{&p.role, &p.authinfo, &p.verifier}
	}, storedPasswordsSQL, adm.Dialer.Superuser())
}

// tryStoredPassword makes Citus connect as the role from one group's primary to the given groups, and returns the first
// refusal. The real attempt is needed because pg_hba.conf may admit the role without comparing that verifier.
func (adm *Admin) tryStoredPassword(
	ctx context.Context, want plan.Wanted, role string, from fsm.GroupID, groups []fsm.GroupID,
) (problems []plan.Finding, err error) {
	try := func(ctx context.Context, c *pgx.Conn) error {
		for _, g := range groups {
			at := want.Primaries[g].Addr
			isRefused, err := isLoginRefused(ctx, c, role, at)
			if isRefused {
				problems = append(problems, plan.StalePassword.With(coded.Role(role), g, at, pgformat.QuoteIdent(role)))
			}
			if isRefused || err != nil {
				return err
			}
		}
		return nil
	}
	err = adm.Dialer.Inspect(ctx, want.Primaries[from].Addr, want.Database, try)
	return problems, err
}
