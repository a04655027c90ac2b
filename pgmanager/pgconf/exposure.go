package pgconf

import (
	"net/netip"
	"slices"
	"strings"

	"matriarch/fsm"
)

// Rule is a line of pg_hba.conf.
type Rule struct {
	Line  fsm.AuthLine // with the contents of its files, where those are known
	Label string       // how a message quotes the rule; it has no options and no contents of files
}

// ParseRules returns the rules of lines, without reading the files that the lines name.
func ParseRules(lines []string) []Rule {
	rules := make([]Rule, len(lines))
	for i, text := range lines {
		line := fsm.ParseAuthLine(text)
		rules[i] = Rule{Line: line, Label: line.WithoutOptions()}
	}
	return rules
}

// TrustsAddress reports whether the rule admits a TCP client for no other reason than the host that it comes from.
func (r Rule) TrustsAddress() bool {
	column := r.Line.MethodColumn()
	if method := r.Line.Word(column); r.Line.Word(typeColumn) == "local" || method != "trust" && method != "ident" {
		return false
	}
	return !slices.ContainsFunc(slices.Concat(r.Line[column:]...), func(t fsm.AuthToken) bool {
		return strings.HasPrefix(t.Text, "clientcert=verify-")
	})
}

// FindExposure returns a condition for the first rule that admits the clients of a proxy without a credential, or the
// zero Condition. PostgreSQL sees such clients at the proxy's address. rules are in the order of the file, server is
// the node whose PostgreSQL uses them, and proxies are the nodes with a proxy. A rule with a host name, or with
// samenet, is assumed to match every proxy.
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
					return fsm.ProxyExposesTrust.With(rule.Label, proxy.Name)
				}
			}
		}
	}
	return fsm.Condition{}
}

// matchedSources returns the part of a proxy's source network that the address column of a line can match.
func matchedSources(line fsm.AuthLine, source string, sameHost bool) (netip.Prefix, bool) {
	sources, err := netip.ParsePrefix(source)
	if err != nil {
		return sources, false
	}
	if network, ok := ruleNetwork(line); ok {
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

// shadows reports whether the line first matches every client from sources that the line second matches.
func shadows(first, second fsm.AuthLine, sources netip.Prefix) bool {
	kind := first.Word(typeColumn)
	if len(first) <= addressColumn || kind != "host" && kind != second.Word(typeColumn) {
		return false
	}
	network, ok := ruleNetwork(first)
	covers := first[addressColumn][0].IsKeyword("all") ||
		ok && network.Bits() <= sources.Bits() && network.Overlaps(sources)
	return covers && containsNames(first[databaseColumn], second[databaseColumn]) &&
		containsNames(first[userColumn], second[userColumn])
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
