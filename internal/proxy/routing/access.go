package routing

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/proxy"
	"matriarch/internal/proxy/access"
	"matriarch/internal/util/limit"
	"matriarch/pgmanager"
	"matriarch/transport"
	"matriarch/transport/rpc"
)

func (a proxyAgent) FetchAccessPolicy(ctx context.Context, address string) (access.Policy, error) {
	servers := a.env.State().Servers()
	i := slices.IndexFunc(servers, func(n fsm.Node) bool { return n.Postgres == address })
	if i < 0 {
		return access.Policy{}, errors.New("no node has that server")
	}
	policy, err := proxy.ReadAccessPolicy.Send(ctx, a.env.Router, servers[i], rpc.None{})
	if refusal, isRefused := errors.AsType[*transport.Error](err); isRefused && refusal.Code == transport.CodeNotFound {
		return access.Policy{}, nil // The agent has version 0.3.0, and itself reports the rules that a proxy bypasses.
	}
	return policy, err
}

// policyReader reports to the proxies what the local server demands of its clients.
type policyReader struct {
	pg       *pgmanager.Instance
	sessions limit.Semaphores
	last     atomic.Pointer[catalogFacts]
}

// catalogFacts is the part of a policy that only the running server knows.
type catalogFacts struct {
	restrictsTLS bool
	curves       []tls.CurveID
	members      map[string][]string
}

func (r *policyReader) read(ctx context.Context, _ rpc.None) (access.Policy, error) {
	lines := r.pg.Access.ListLinesInForce()
	if lines == nil {
		return access.Policy{}, errors.New("the server has no access rules for clients yet")
	}
	// A busy server does not delay a change of the rules, because its last answer is used instead.
	if err := r.readCatalogs(ctx, access.ListGroups(lines)); err != nil && r.last.Load() == nil {
		return access.Policy{}, err
	}
	facts := r.last.Load()
	server := access.Server{Members: facts.members, Resolver: net.DefaultResolver}
	for _, role := range r.pg.Host.ListRoles(r.pg.Sessions.Passwords()) {
		server.NodeRoles = append(server.NodeRoles, role.Name)
	}
	addresses, _ := net.InterfaceAddrs() // Without them, samehost and samenet may match any address.
	for _, address := range addresses {
		if network, err := netip.ParsePrefix(address.String()); err == nil {
			server.Interfaces = append(server.Interfaces, network)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, proxy.ReadAccessPolicy.Timeout/3)
	defer cancel()
	return access.Policy{
		Rules: server.BuildRules(ctx, lines), RestrictsTLS: facts.restrictsTLS, Curves: facts.curves,
	}, nil
}

// tlsSettingsSQL avoids pg_settings, which is slow. No version of PostgreSQL has all of the parameters.
const tlsSettingsSQL = `SELECT jsonb_object_agg(name, coalesce(current_setting(name, true), ''))
	FROM unnest($1::text[]) name`

// membersSQL follows pg_hba.conf, for which a superuser is no implicit member. The names keep their encoding.
const membersSQL = `WITH RECURSIVE members (oid) AS (
		SELECT oid FROM pg_roles WHERE convert_to(rolname, 'SQL_ASCII') = $1
		UNION SELECT member FROM pg_auth_members JOIN members ON roleid = members.oid)
	SELECT convert_to(rolname, 'SQL_ASCII') FROM pg_roles JOIN members USING (oid)`

func (r *policyReader) readCatalogs(ctx context.Context, groups []string) error {
	ctx, cancel := context.WithTimeout(ctx, proxy.ReadAccessPolicy.Timeout/3)
	defer cancel()
	release, err := r.sessions.Acquire(ctx, "", 1)
	if err != nil {
		return err
	}
	defer release()
	return r.pg.Sessions.WithPeriodicConn(ctx, "read the server's access policy", func(c *pgx.Conn) error {
		var settings map[string]string
		if err := c.QueryRow(ctx, tlsSettingsSQL, tls13Parameters).Scan(&settings); err != nil {
			return err
		}
		facts := catalogFacts{restrictsTLS: restrictsTLS13(settings), members: map[string][]string{}}
		facts.curves, _ = parseCurves(cmp.Or(settings["ssl_groups"], settings["ssl_ecdh_curve"]))
		slices.Sort(groups)
		for _, group := range slices.Compact(groups) {
			var name []byte
			facts.members[group] = []string{} // A role that does not exist has no members.
			rows, _ := c.Query(ctx, membersSQL, []byte(group))
			if _, err := pgx.ForEachRow(rows, []any{&name}, func() error {
				facts.members[group] = append(facts.members[group], string(name))
				return nil
			}); err != nil {
				return err
			}
		}
		r.last.Store(&facts)
		return nil
	})
}
