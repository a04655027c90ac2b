package inspect

import (
	"net"
	"net/url"
	"strings"

	"matriarch/pgmanager/pgformat"
)

// jdbcSocketTimeout is in seconds. No other option of the JDBC driver detects a lost host within seconds. The value
// is longer than the default pause_lock_timeout, for which a switchover may hold a query.
const jdbcSocketTimeout = "7"

// urlFormats maps the values of --format, except for "keywords", to their functions.
var urlFormats = map[string]func(pgformat.Conninfo) string{"uri": formatURI, "jdbc": formatJDBC}

// formatURI returns the URI that means the same to libpq as conninfo.
func formatURI(conninfo pgformat.Conninfo) string {
	options := url.Values{}
	for key, value := range conninfo {
		if key != "host" && key != "port" && key != "dbname" {
			options.Set(key, value)
		}
	}
	addresses := strings.ReplaceAll(joinAddresses(conninfo), "%", "%25") // An IPv6 address may have a zone.
	return "postgresql://" + addresses + "/" + escapeDatabase(conninfo["dbname"]) + "?" + options.Encode()
}

// formatJDBC translates conninfo into a URL for PostgreSQL's JDBC driver.
func formatJDBC(conninfo pgformat.Conninfo) string {
	serverTypes := map[string]string{"read-write": "primary", "prefer-standby": "preferSecondary", "any": "any"}
	options := url.Values{
		"connectTimeout":   {conninfo["connect_timeout"]},
		"socketTimeout":    {jdbcSocketTimeout},
		"sslmode":          {conninfo["sslmode"]},
		"targetServerType": {serverTypes[conninfo["target_session_attrs"]]},
		"tcpKeepAlive":     {"true"},
	}
	if conninfo["load_balance_hosts"] != "" {
		options.Set("loadBalanceHosts", "true")
	}
	database := escapeDatabase(conninfo["dbname"])
	return "jdbc:postgresql://" + joinAddresses(conninfo) + "/" + database + "?" + options.Encode()
}

// joinAddresses returns the servers of conninfo in the form host:port,host:port.
func joinAddresses(conninfo pgformat.Conninfo) string {
	var addresses []string
	ports := strings.Split(conninfo["port"], ",")
	for i, host := range strings.Split(conninfo["host"], ",") {
		addresses = append(addresses, net.JoinHostPort(host, ports[i]))
	}
	return strings.Join(addresses, ",")
}

// escapeDatabase escapes a database's name for a URL. It leaves no plus sign, which only JDBC would read as a space.
func escapeDatabase(name string) string {
	return strings.ReplaceAll(url.QueryEscape(name), "+", "%20")
}
