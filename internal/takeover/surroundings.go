package takeover

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/procfs"

	"matriarch/internal/util/message"
	"matriarch/pgmanager/adopt"
	"matriarch/pgmanager/pgformat"
)

const stopTemplates = "%[1]s would remove all servers from the files that it writes, such as haproxy.cfg. Run " +
	"'systemctl disable --now %[1]s' on every load balancer. HAProxy then keeps its present servers and health checks."

// StoreReaders has the advice about each program that is known to follow Patroni's store, by the name of its process.
var StoreReaders = map[string]string{
	"confd":           fmt.Sprintf(stopTemplates, "confd"),
	"consul-template": fmt.Sprintf(stopTemplates, "consul-template"),
	"vip-manager": "vip-manager would remove its address. In its file on every host, set dcs-type: patroni, " +
		"dcs-endpoints: [http://HOST:PORT] with that host's restapi.listen, trigger-key: /primary and trigger-value: " +
		"\"200\". Restart it, and give 'begin' the option --allow-running vip-manager.",
}

// FindStoreReaders returns the StoreReaders that run on this host, sorted.
func FindStoreReaders(context.Context) (names []string, err error) {
	processes, err := procfs.AllProcs()
	for _, p := range processes {
		if name, _ := p.Comm(); StoreReaders[name] != "" { // A process that has exited has no name.
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names), err
}

// classifySurroundings adds what the operator must do about the programs and habits around Patroni, with the most
// harmful first. The argument roles lists the roles that use distributed tables without a password in pg_dist_authinfo.
func (h *Host) classifySurroundings(ctx context.Context, s *Survey, roles []string) {
	running, _ := FindStoreReaders(ctx) // The command begin reports an error.
	for _, name := range running {
		s.Findings.add(ToDo, DynamicConfig, name, "'begin' is refused while %s runs on this host. %s", name,
			StoreReaders[name])
	}
	s.Findings.add(ToDo, DynamicConfig, "leader key", "Patroni's keys and Consul services disappear after 'begin'. "+
		"Check the other hosts too: stop confd and consul-template on every load balancer, and let vip-manager and "+
		"Consul's DNS use the health check /primary.")
	if len(h.Effective.Section("postgresql.callbacks")) > 0 && h.Status != nil && h.Status.IsVersion3() {
		s.Findings.add(ToDo, LocalFile, "callbacks", "Your callbacks get the role primary, where Patroni 3 gives them "+
			"master. Make them accept both words.")
	}
	stanza, callsPgBackRest := pgformat.FindStanza(s.Parameters.Values["archive_command"])
	if callsPgBackRest && s.Parameters.Values["archive_mode"] != "off" {
		s.Findings.add(ToDo, Parameter, "backups", "Your pgBackRest jobs fail from 'begin' on, although WAL is still "+
			"archived. Right after 'begin', run the command that 'matriarch status' prints, with which Matriarch "+
			"continues %s, and remove the jobs. Matriarch then overrides the options backup-standby and "+
			"archive-async: it backs up the primary, and archives as many segments at once as archive_jobs says.",
			strings.TrimSpace("the stanza "+stanza))
	}
	if len(roles) > 0 {
		s.Findings.add(ToDo, Parameter, "Citus passwords", "These roles use distributed tables, but have no row in "+
			"pg_dist_authinfo: %s. A password in this host's .pgpass is missing on the next primary. Right after "+
			"'begin', run 'matriarch citus set-password ROLE' for each role that needs one.", message.ListAll(roles))
	}
	s.Findings.add(ToDo, DynamicConfig, "failover", "Patroni waits %s s for a silent primary. Matriarch replaces one "+
		"that is down or cut off after about three seconds. To wait for its lease instead, set early_failover=false "+
		"for each group after 'begin'.", cmp.Or(h.Dynamic["ttl"], "30"))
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
