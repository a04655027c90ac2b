package pgformat

import (
	"iter"
	"net/netip"
	"slices"
	"strings"

	"matriarch/fsm"
)

var (
	allIPv4 = netip.MustParsePrefix("0.0.0.0/0")
	allIPv6 = netip.MustParsePrefix("::/0")
)

// encryptionsByType lists the kinds of TCP connections that each type of line matches.
var encryptionsByType = map[string][]string{
	"host": {"none", "tls", "gss"}, "hostssl": {"tls"}, "hostnossl": {"none", "gss"},
	"hostgssenc": {"gss"}, "hostnogssenc": {"none", "tls"},
}

// FindLockout returns a condition if no ordinary role can log in to one of the databases over TCP, in the IP family of
// the server's address. Otherwise it returns the zero Condition. The client probe cannot detect this situation, because
// a separate pg_hba.conf line admits the probe's role. Without databases, a login to any database is sufficient.
//
// A line for a loopback address counts in both families. There is no lockout if all lines that admit clients are for
// the Unix socket, or for the other IP family. A column that cannot be evaluated, such as a host name, an @file or a
// group, is assumed to admit a client.
func (h HBA) FindLockout(databases []string) fsm.Condition {
	if !h.ExpectsClients {
		return fsm.Condition{}
	}
	rules := ParseRules(expandDefaultLine(h.Lines, h.defaultLines()))
	for i, r := range rules {
		if strings.HasPrefix(r.Line.Word(typeColumn), "include") { // The included lines may admit any client.
			rules[i].Line = fsm.ParseAuthLine("host all all all trust")
		}
	}
	if len(databases) == 0 {
		databases = []string{""}
	}
	for _, database := range databases {
		if found := h.findDatabaseLockout(rules, database); found.Code != "" {
			return found
		}
	}
	return fsm.Condition{}
}

// findDatabaseLockout is FindLockout for one database, or for any database if the name is empty.
func (h HBA) findDatabaseLockout(rules []Rule, database string) fsm.Condition {
	var rejecting []Rule
	var causes []string // the first two reject lines that match clients of a later line
	var admitsSocket, admitsOtherFamily, hasTCPLine bool
	for _, rule := range rules {
		line := rule.Line
		switch {
		case len(line) <= addressColumn:
		case line.Word(line.MethodColumn()) == "reject":
			rejecting = append(rejecting, rule)
		default:
			isLocal := line.Word(typeColumn) == "local"
			hasTCPLine = hasTCPLine || !isLocal && h.admitsOrdinaryClient(line)
			for c := range h.listClients(line, database) {
				matching := slices.DeleteFunc(slices.Clone(rejecting), func(r Rule) bool {
					return !c.isMatchedBy(r.Line)
				})
				if isLocal {
					admitsSocket = admitsSocket || len(matching) == 0
					continue
				}
				networks := h.listClientNetworks(line)
				admitsOtherFamily = admitsOtherFamily || len(networks) == 0
				for _, sources := range networks {
					labels := findCoveringRules(matching, sources)
					if labels == nil {
						return fsm.Condition{}
					}
					causes = slices.Compact(append(causes, labels...))
					causes = causes[:min(len(causes), 2)]
				}
			}
		}
	}
	if admitsSocket && !hasTCPLine || admitsOtherFamily && len(causes) == 0 {
		return fsm.Condition{}
	}
	var family string
	if families := h.listFamilies(); len(families) == 1 {
		family = map[netip.Prefix]string{allIPv4: "IPv4", allIPv6: "IPv6"}[families[0]]
	}
	if len(causes) == 0 {
		return fsm.ClientsLockedOut.With("", database, false, family)
	}
	return fsm.ClientsLockedOut.With(causes[0], database, len(causes) > 1, family)
}

// admitsOrdinaryClient reports whether a line may admit an ordinary client to some database. A hostssl line counts even
// if the server has no TLS, because the line shows that TCP clients are intended.
func (h HBA) admitsOrdinaryClient(line fsm.AuthLine) bool {
	withTLS := h
	withTLS.NoTLS = false
	for range withTLS.listClients(line, "") {
		return true
	}
	return false
}

// clientClass is a set of clients that a line admits, regardless of their addresses.
type clientClass struct {
	encryption     string // a value of encryptionsByType, or empty for the Unix socket
	database, role fsm.AuthToken
}

// listClients returns the ordinary clients that a line may admit to a database, or to any database if the name is
// empty.
func (h HBA) listClients(line fsm.AuthLine, database string) iter.Seq[clientClass] {
	encryptions := encryptionsByType[line.Word(typeColumn)]
	if line.Word(typeColumn) == "local" {
		encryptions = []string{""}
	}
	reservedRoles := []string{h.Superuser, h.ReplicationUser, ManagerRole, ProbeRole}
	databases := slices.DeleteFunc(slices.Clone(line[databaseColumn]), func(d fsm.AuthToken) bool {
		return d.IsKeyword("replication") || database != "" && isLiteralName(d) && d.Text != database
	})
	if database != "" && len(databases) > 0 {
		databases = fsm.AuthField{{Text: database, Quoted: true}}
	}
	return func(yield func(clientClass) bool) {
		for _, d := range databases {
			for _, role := range line[userColumn] {
				for _, encryption := range encryptions {
					isOrdinary := !slices.Contains(reservedRoles, role.Text) && (!h.NoTLS || encryption != "tls")
					if isOrdinary && !yield(clientClass{encryption, d, role}) {
						return
					}
				}
			}
		}
	}
}

// isMatchedBy reports whether a line certainly matches all clients of the class, apart from their addresses.
func (c clientClass) isMatchedBy(line fsm.AuthLine) bool {
	contains := func(column fsm.AuthField, name fsm.AuthToken) bool {
		return slices.ContainsFunc(column, func(t fsm.AuthToken) bool {
			return t.IsKeyword("all") || t.Text == name.Text && isLiteralName(t) == isLiteralName(name)
		})
	}
	kind := line.Word(typeColumn)
	return (kind == "local" && c.encryption == "" || slices.Contains(encryptionsByType[kind], c.encryption)) &&
		contains(line[databaseColumn], c.database) && contains(line[userColumn], c.role)
}

// isLiteralName reports whether a token of the database or user column matches only the name that it spells.
func isLiteralName(t fsm.AuthToken) bool {
	keywords := []string{"all", "replication", "sameuser", "samerole", "samegroup"}
	return !isIndirect(t) && (t.Quoted || !strings.HasPrefix(t.Text, "+") && !slices.Contains(keywords, t.Text))
}

// listFamilies returns the IP family of the server's address, or both families if that address is a host name.
func (h HBA) listFamilies() []netip.Prefix {
	switch address, err := netip.ParseAddr(h.Address); {
	case err != nil:
		return []netip.Prefix{allIPv4, allIPv6}
	case address.Unmap().Is4():
		return []netip.Prefix{allIPv4}
	}
	return []netip.Prefix{allIPv6}
}

// listClientNetworks returns the networks from which a TCP line may admit clients that can reach the server.
func (h HBA) listClientNetworks(line fsm.AuthLine) []netip.Prefix {
	network, ok := ruleNetwork(line)
	switch {
	case line[addressColumn][0].IsKeyword("all"):
		return h.listFamilies()
	case !ok:
		return []netip.Prefix{allIPv4, allIPv6}
	case network.Masked().Addr().IsLoopback() || slices.ContainsFunc(h.listFamilies(), network.Overlaps):
		return []netip.Prefix{network.Masked()}
	}
	return nil
}

// findCoveringRules returns the labels of rules whose addresses together contain all of sources. It returns nil if some
// address is not covered. sources must be masked.
func findCoveringRules(rules []Rule, sources netip.Prefix) []string {
	var narrower []Rule
	for _, r := range rules {
		network, ok := ruleNetwork(r.Line)
		overlaps := ok && network.Overlaps(sources)
		if r.Line[addressColumn][0].IsKeyword("all") || overlaps && network.Bits() <= sources.Bits() {
			return []string{r.Label}
		}
		if overlaps {
			narrower = append(narrower, r)
		}
	}
	if len(narrower) == 0 {
		return nil
	}
	bits, upperBytes := sources.Bits(), sources.Addr().AsSlice()
	upperBytes[bits/8] |= 0x80 >> (bits % 8)
	upperAddress, _ := netip.AddrFromSlice(upperBytes)
	lower := findCoveringRules(narrower, netip.PrefixFrom(sources.Addr(), bits+1))
	upper := findCoveringRules(narrower, netip.PrefixFrom(upperAddress, bits+1))
	if lower == nil || upper == nil {
		return nil
	}
	return append(lower, upper...)
}
