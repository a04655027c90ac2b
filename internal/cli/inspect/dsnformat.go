package inspect

import (
	"net"
	"net/url"
	"slices"
	"strings"

	"matriarch/pgmanager/pgformat"
)

// urlFormats maps the values of --format, except for "keywords", to their functions.
var urlFormats = map[string]func(pgformat.Conninfo) string{"uri": formatURI, "jdbc": formatJDBC}

// formatURI returns the URI that means the same to libpq as conninfo. General URL parsers accept only one port, so a
// port that several hosts share becomes an option.
func formatURI(conninfo pgformat.Conninfo) string {
	options := url.Values{}
	for key, value := range conninfo {
		if key != "host" && key != "port" && key != "dbname" {
			options.Set(key, value)
		}
	}
	addresses := strings.ReplaceAll(joinAddresses(conninfo), "%", "%25") // An IPv6 address may have a zone.
	if hosts := conninfo["host"]; strings.Contains(hosts, ",") {
		ports := slices.Compact(strings.Split(conninfo["port"], ","))
		if len(ports) == 1 && !strings.Contains(hosts, ":") {
			addresses = hosts
			options.Set("port", ports[0])
		} else { // No list of IPv6 addresses, or of different ports, fits a URL's authority.
			addresses = ""
			options.Set("host", hosts)
			options.Set("port", conninfo["port"])
		}
	}
	query := strings.ReplaceAll(formatQuery(options), "%2C", ",")
	return "postgresql://" + addresses + "/" + escapeDatabase(conninfo["dbname"]) + query
}

// formatJDBC translates conninfo into a URL for PostgreSQL's JDBC driver.
func formatJDBC(conninfo pgformat.Conninfo) string {
	serverTypes := map[string]string{"read-write": "primary", "prefer-standby": "preferSecondary", "any": "any"}
	options := url.Values{}
	if mode := conninfo["sslmode"]; mode != "" {
		options.Set("sslmode", mode)
	}
	if attrs := conninfo["target_session_attrs"]; attrs != "" {
		options.Set("targetServerType", serverTypes[attrs])
		options.Set("connectTimeout", "2") // Unlike libpq's, this limits only the TCP handshake.
		options.Set("tcpKeepAlive", "true")
	}
	if conninfo["load_balance_hosts"] != "" {
		options.Set("loadBalanceHosts", "true")
	}
	database := escapeDatabase(conninfo["dbname"])
	return "jdbc:postgresql://" + joinAddresses(conninfo) + "/" + database + formatQuery(options)
}

// formatQuery returns the options with a leading question mark, or nothing if there are none.
func formatQuery(options url.Values) string {
	if len(options) == 0 {
		return ""
	}
	return "?" + options.Encode()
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
