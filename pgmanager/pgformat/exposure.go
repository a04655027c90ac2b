package pgformat

import (
	"net/netip"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/coded"
)

// Rule is a line of pg_hba.conf.
type Rule struct {
	Line  fsm.AuthLine // the parsed line, with @file references expanded if they were read
	Label string       // the text for messages, without options and file contents
}

// ParseRules parses lines of pg_hba.conf. It does not read the files that the lines refer to.
func ParseRules(lines []string) []Rule {
	rules := make([]Rule, len(lines))
	for i, text := range lines {
		line := fsm.ParseAuthLine(text)
		rules[i] = Rule{Line: line, Label: line.WithoutOptions()}
	}
	return rules
}

// TrustsAddress reports whether the rule admits TCP clients solely because of their address. That is the case if its
// method is trust or ident, and it requires no client certificate.
func (r Rule) TrustsAddress() bool {
	column := r.Line.MethodColumn()
	if method := r.Line.Word(column); r.Line.Word(typeColumn) == "local" || method != "trust" && method != "ident" {
		return false
	}
	return !slices.ContainsFunc(slices.Concat(r.Line[column:]...), func(t fsm.AuthToken) bool {
		return strings.HasPrefix(t.Text, "clientcert=verify-")
	})
}

// FindExposure looks for a pg_hba.conf rule that lets Matriarch's proxy log in without a password or certificate.
// PostgreSQL sees the proxy's address instead of the client's, so the proxy must then refuse each client that needs
// a password. The result is a condition for the first such rule, or the zero Condition.
//
// The caller must pass the rules in file order. The argument server is the node that uses the rules, and proxies lists
// the nodes that run a proxy. A rule with a host name or with samenet is assumed to match every proxy.
func FindExposure(rules []Rule, server fsm.NodeID, proxies []fsm.Node) fsm.Condition {
	for i, rule := range rules {
		if !rule.TrustsAddress() {
			continue
		}
		for _, proxy := range proxies {
			for _, source := range proxy.Proxy.Sources {
				matched, ok := matchedSources(rule.Line, source, proxy.ID == server)
				matchesFirst := func(earlier Rule) bool { return shadows(earlier.Line, rule.Line, matched) }
				if ok && !slices.ContainsFunc(rules[:i], matchesFirst) {
					return fsm.ProxyExposesTrust.With(rule.Label, coded.Node(proxy.Name))
				}
			}
		}
	}
	return fsm.Condition{}
}

// matchedSources intersects a proxy's source network, in CIDR notation, with the address column of a pg_hba.conf line.
// It returns false if they cannot overlap. sameHost says whether the proxy runs on the server's host.
func matchedSources(line fsm.AuthLine, source string, sameHost bool) (netip.Prefix, bool) {
	sources, err := netip.ParsePrefix(source)
	if err != nil {
		return sources, false
	}
	if network, ok := line.Network(); ok {
		if network.Bits() > sources.Bits() {
			return network, network.Overlaps(sources)
		}
		return sources, network.Overlaps(sources)
	}
	loopback := sources.Addr().IsLoopback() || sources.Bits() == 0
	switch line.Word(addressColumn) {
	case "localhost":
		return sources, loopback
	case "samehost":
		return sources, loopback || sameHost
	}
	return sources, true
}

// shadows reports whether an earlier pg_hba.conf line matches every client that a later line matches, so that the later
// line is never used. It considers only clients whose address is in the prefix sources.
func shadows(earlier, later fsm.AuthLine, sources netip.Prefix) bool {
	kind := earlier.Word(typeColumn)
	if len(earlier) <= addressColumn || kind != "host" && kind != later.Word(typeColumn) {
		return false
	}
	network, ok := earlier.Network()
	covers := earlier[addressColumn][0].IsKeyword("all") ||
		ok && network.Bits() <= sources.Bits() && network.Overlaps(sources)
	return covers && containsNames(earlier[databaseColumn], later[databaseColumn]) &&
		containsNames(earlier[userColumn], later[userColumn])
}

// containsNames reports whether a database or user column matches every name that another column matches.
func containsNames(column, other fsm.AuthField) bool {
	for _, name := range other {
		if !slices.ContainsFunc(column, func(t fsm.AuthToken) bool {
			return t.Raw == name.Raw || t.IsKeyword("all") && !name.IsKeyword("replication")
		}) {
			return false
		}
	}
	return true
}
