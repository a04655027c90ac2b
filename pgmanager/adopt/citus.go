package adopt

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// QueryCitus runs a query in every database that has the Citus extension. The query must return one JSON value. The
// result is a JSON object that maps each database name to that value. A stopped server is queried in single-user mode,
// in which it contacts no other server.
func (ad *Adopter) QueryCitus(ctx context.Context, a Adoption, query string) (json.RawMessage, error) {
	if !a.LoadsCitus() {
		return json.RawMessage("{}"), nil
	}
	databases, err := ad.listDatabases(ctx, a)
	if err != nil {
		return nil, err
	}
	all := map[string]json.RawMessage{}
	for _, db := range databases {
		has, err := ad.queryValue(ctx, a, db, "SELECT EXISTS (SELECT FROM pg_extension WHERE extname = 'citus')")
		if string(has) == "true" {
			all[db], err = ad.queryValue(ctx, a, db, query)
		}
		if err != nil {
			return nil, fmt.Errorf("could not read the Citus metadata of database %s as user %s: %w",
				db, ad.loginRole(), err)
		}
	}
	return json.Marshal(all)
}

// RemoveSecondaries deletes the rows of a primary's pg_dist_node that list the given nodes as secondaries. It does not
// call citus_remove_node, which would run statements on the other nodes with this superuser's unsafe search_path.
func (ad *Adopter) RemoveSecondaries(ctx context.Context, a Adoption, nodes []fsm.Node) error {
	var addresses []string
	for _, n := range nodes {
		name, port, _ := net.SplitHostPort(n.Postgres) // The state machine has validated the address.
		addresses = append(addresses, "("+pgformat.QuoteLiteral(name)+", "+pgformat.QuoteLiteral(port)+")")
	}
	return ad.runInAllDatabases(ctx, a, "remove the standbys from pg_dist_node", "DO "+pgformat.QuoteLiteral(
		"BEGIN IF to_regclass('pg_catalog.pg_dist_node') IS NOT NULL THEN DELETE FROM pg_catalog.pg_dist_node "+
			"WHERE noderole = 'secondary' AND (nodename, nodeport::text) IN ("+strings.Join(addresses, ", ")+"); "+
			"END IF; END"))
}

// listDatabases lists the databases that allow connections.
func (ad *Adopter) listDatabases(ctx context.Context, a Adoption) (databases []string, err error) {
	list, err := ad.queryValue(ctx, a, host.MaintenanceDB,
		"SELECT json_agg(datname) FROM pg_database WHERE datallowconn AND datconnlimit <> -2")
	if err == nil {
		err = json.Unmarshal(list, &databases)
	}
	return databases, errutil.Wrap(err, "could not list the databases")
}

// runStatement runs one SQL statement with psql or, if the server is stopped, in single-user mode.
func (ad *Adopter) runStatement(ctx context.Context, a Adoption, database, sql string) (output string, err error) {
	sql = strings.ReplaceAll(sql, "\n", " ") + ";\n"
	if a.Running {
		return ad.psqlIn(ctx, a, database, ad.Host.SessionSettings("psql"), sql)
	}
	return settings.RunSingleUserIn(ctx, ad.Host, a.ConfigFile, database, sql)
}

var hexAnswer = regexp.MustCompile(`answer:([0-9a-f]*)`)

// queryValue runs a query that returns a single value. The value is transferred in hex, so that it can be extracted
// from the formatted output of single-user mode.
func (ad *Adopter) queryValue(ctx context.Context, a Adoption, database, query string) (value []byte, err error) {
	out, err := ad.runStatement(ctx, a, database,
		"SELECT 'answer:' || encode(convert_to(("+query+")::text, 'UTF8'), 'hex')")
	if err != nil {
		return nil, err
	}
	found := hexAnswer.FindStringSubmatch(out)
	if found == nil {
		return nil, errors.New("PostgreSQL returned no value")
	}
	return hex.DecodeString(found[1])
}

var linkCredential = regexp.MustCompile(`\b(password|sslpassword|passfile|sslcert|sslkey)\s*=`)

// CheckCitusNodeConninfo returns an error if the server's citus.node_conninfo contains credentials. Matriarch replaces
// that setting, after which Citus could not log in to the other nodes.
func (a Adoption) CheckCitusNodeConninfo() error {
	if found := linkCredential.FindStringSubmatch(a.configured["citus.node_conninfo"]); found != nil {
		return message.Errorf("citus.node_conninfo contains %s, but Matriarch replaces this parameter:"+
			"\nHINT: move the credentials to pg_dist_authinfo first", found[1])
	}
	return nil
}
