package pgformat

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/coded"
)

var (
	allIPv4 = netip.MustParsePrefix("0.0.0.0/0")
	allIPv6 = netip.MustParsePrefix("::/0")
)

// FindLockout returns a condition if no ordinary role can log in to one of the databases over TCP. Otherwise it returns
// the zero Condition. The client probe cannot detect this situation, because a separate pg_hba.conf line admits the
// probe's role. Without databases, a login to any database is sufficient.
//
// The function finds the two usual errors: no line admits the clients, or one earlier line rejects them all. There
// is no lockout if all lines that admit clients are for the Unix socket, or for the other IP family than that of the
// server's address. A column that cannot be evaluated, such as a host name, an @file or a group, is assumed to admit a
// client.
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

// DescribeLockout is like FindLockout, but reports the fault of a single database if another one admits clients.
func (h HBA) DescribeLockout(databases []string) fsm.Condition {
	lockout := h.FindLockout(databases)
	isLockedOut := func(database string) bool { return h.FindLockout([]string{database}).Code != "" }
	if lockout.Code == "" || !slices.ContainsFunc(databases, func(d string) bool { return !isLockedOut(d) }) {
		return lockout
	}
	return fsm.DatabaseFails.With(coded.Database(databases[slices.IndexFunc(databases, isLockedOut)]), lockout.String())
}

// findDatabaseLockout is FindLockout for one database, or for any database if the name is empty.
func (h HBA) findDatabaseLockout(rules []Rule, database string) fsm.Condition {
	var rejecting []Rule
	var cause string // the first reject line that makes a later line ineffective
	var admitsSocket, admitsOtherFamily, hasTCPLine bool
	for _, rule := range rules {
		line := rule.Line
		switch {
		case len(line) <= addressColumn:
		case line.Word(line.MethodColumn()) == "reject":
			rejecting = append(rejecting, rule)
		case line.Word(typeColumn) == "local":
			admitsSocket = admitsSocket || h.mayAdmitOrdinaryClient(line, database)
		case h.mayAdmitOrdinaryClient(line, ""):
			hasTCPLine = true
			if !h.mayAdmitOrdinaryClient(line, database) || h.NoTLS && line.Word(typeColumn) == "hostssl" {
				continue
			}
			networks := h.listClientNetworks(line)
			admitsOtherFamily = admitsOtherFamily || len(networks) == 0
			for _, sources := range networks {
				at := slices.IndexFunc(rejecting, func(r Rule) bool {
					return rejectsAll(r.Line, line, database, sources)
				})
				if at < 0 {
					return fsm.Condition{}
				}
				cause = cmp.Or(cause, rejecting[at].Label)
			}
		}
	}
	if admitsSocket && !hasTCPLine || admitsOtherFamily && cause == "" {
		return fsm.Condition{}
	}
	return fsm.ClientsLockedOut.With(cause, coded.Database(database))
}

// mayAdmitOrdinaryClient reports whether the database and user columns of a line may match a role that is not
// Matriarch's. An empty database stands for any database.
func (h HBA) mayAdmitOrdinaryClient(line fsm.AuthLine, database string) bool {
	reservedRoles := []string{h.Superuser, h.ReplicationUser, ManagerRole, ProbeRole}
	isOrdinary := func(role fsm.AuthToken) bool { return !slices.Contains(reservedRoles, role.Text) }
	mayMatch := func(d fsm.AuthToken) bool {
		return !d.IsKeyword("replication") && (database == "" || !isLiteralName(d) || d.Text == database)
	}
	return slices.ContainsFunc(line[userColumn], isOrdinary) && slices.ContainsFunc(line[databaseColumn], mayMatch)
}

// rejectsAll reports whether a reject line certainly matches every client that the line admitting would admit to a
// database from the given addresses.
func rejectsAll(reject, admitting fsm.AuthLine, database string, sources netip.Prefix) bool {
	matchesDatabase := slices.ContainsFunc(reject[databaseColumn], func(d fsm.AuthToken) bool {
		return d.IsKeyword("all") || isLiteralName(d) && d.Text == database
	})
	network, ok := reject.Network()
	matchesSources := reject[addressColumn][0].IsKeyword("all") ||
		ok && network.Overlaps(sources) && network.Bits() <= sources.Bits()
	matchesRoles := reject[userColumn][0].IsKeyword("all") || slices.Equal(reject[userColumn], admitting[userColumn])
	kind := reject.Word(typeColumn)
	return (kind == "host" || kind == admitting.Word(typeColumn)) && matchesRoles && matchesDatabase && matchesSources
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
	network, ok := line.Network()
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
