package takeover

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"matriarch/internal/takeover/patroni"
	"matriarch/pgmanager/adopt"
	"matriarch/pgmanager/pgformat"
)

// classifySurroundings adds what the operator must do about the programs and habits around Patroni, with the most
// harmful first. The argument roles lists the roles that use distributed tables without a password in pg_dist_authinfo.
func classifySurroundings(s *Survey, dynamic patroni.Config, roles []string) {
	s.Findings.add(ToDo, DynamicConfig, "leader key", "Patroni's keys disappear from its store after 'begin'. First "+
		"point vip-manager, confd, Consul's DNS and whatever else follows them to the health check /primary.")
	stanza, callsPgBackRest := pgformat.FindStanza(s.Parameters.Values["archive_command"])
	if callsPgBackRest && s.Parameters.Values["archive_mode"] != "off" {
		s.Findings.add(ToDo, Parameter, "backups", "Your pgBackRest jobs fail from 'begin' on, although WAL is still "+
			"archived. Right after 'begin', run the command that 'matriarch status' prints, with which Matriarch "+
			"continues %s, and remove the jobs.", strings.TrimSpace("the stanza "+stanza))
	}
	if len(roles) > 0 {
		s.Findings.add(ToDo, Parameter, "Citus passwords", "These roles use distributed tables, but have no row in "+
			"pg_dist_authinfo: %s. A password in this host's .pgpass is missing on the next primary. Right after "+
			"'begin', run 'matriarch citus set-password ROLE' for each role that needs one.", strings.Join(roles, ", "))
	}
	s.Findings.add(ToDo, DynamicConfig, "failover", "Patroni waits %s s for a silent primary. Matriarch replaces one "+
		"that is down or cut off after about a second. To wait for its lease instead, set early_failover=false for "+
		"each group after 'begin'.", cmp.Or(dynamic["ttl"], "30"))
}

// rolesWithoutPasswordSQL lists the login roles that may use a distributed table, but have no password for all nodes.
const rolesWithoutPasswordSQL = `SELECT coalesce(json_agg(rolname), '[]') FROM pg_roles r
	WHERE rolcanlogin AND NOT ` + pgformat.IsOwnRoleSQL + `
	AND NOT EXISTS (SELECT FROM pg_dist_authinfo WHERE rolename = rolname AND nodeid = 0)
	AND EXISTS (SELECT FROM pg_dist_partition
		WHERE has_table_privilege(r.oid, logicalrelid, 'SELECT, INSERT, UPDATE, DELETE'))`

// listRolesWithoutPassword returns the roles that rolesWithoutPasswordSQL finds in any database, sorted.
func (h *Host) listRolesWithoutPassword(ctx context.Context, a adopt.Adoption) ([]string, error) {
	var byDatabase map[string][]string
	text, err := h.Adopter.QueryCitus(ctx, a, rolesWithoutPasswordSQL)
	if err == nil {
		err = json.Unmarshal(text, &byDatabase)
	}
	roles := slices.Concat(slices.Collect(maps.Values(byDatabase))...)
	slices.Sort(roles)
	return slices.Compact(roles), err
}
