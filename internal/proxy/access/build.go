package access

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"unicode/utf8"

	"matriarch/fsm"
)

// The columns of pg_hba.conf between the type and the method.
const databaseColumn, userColumn, addressColumn = 1, 2, 3

// Resolver is the part of net.Resolver that rules with host names need.
type Resolver interface {
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
	LookupAddr(ctx context.Context, address string) ([]string, error)
}

// Server has the facts by which a server interprets its pg_hba.conf.
type Server struct {
	Members    map[string][]string // by role, that role and all its members
	NodeRoles  []string            // Matriarch's own roles
	Interfaces []netip.Prefix
	Resolver   Resolver
}

// ListGroups returns the roles whose members Server.Members must have.
func ListGroups(lines []fsm.AuthLine) (groups []string) {
	for _, line := range lines {
		if !isForTCP(line) {
			continue
		}
		for _, t := range line[userColumn] {
			if group, isGroup := strings.CutPrefix(t.Text, "+"); isGroup && !t.Quoted {
				groups = append(groups, group)
			}
		}
	}
	return groups
}

func isForTCP(line fsm.AuthLine) bool {
	return strings.HasPrefix(line.Word(0), "host") && len(line) > line.MethodColumn()
}

// BuildRules converts the lines of pg_hba.conf, whose references to files must be expanded.
func (s Server) BuildRules(ctx context.Context, lines []fsm.AuthLine) (rules []Rule) {
	optionIDs := map[string]int{"": 0}
	for _, line := range lines {
		if !isForTCP(line) {
			continue
		}
		options := line[line.MethodColumn()+1:].String()
		if _, isKnown := optionIDs[options]; !isKnown {
			optionIDs[options] = len(optionIDs)
		}
		r := Rule{
			Type: line.Word(0), Method: line.Word(line.MethodColumn()), Options: optionIDs[options],
			Databases: buildNames(line[databaseColumn], expandDatabase),
			Users:     buildNames(line[userColumn], s.expandUser),
		}
		r.IsForNodes = len(line[userColumn]) == 1 && slices.Contains(s.NodeRoles, line.Word(userColumn)) &&
			(r.Method == "cert" || r.Method == "scram-sha-256")
		r.Networks, r.MayMatchAnyAddress = s.listNetworks(ctx, line, r.IsForNodes)
		rules = append(rules, r)
	}
	return rules
}

// buildNames converts a column. The function expand returns nil for an entry whose names are unknown.
func buildNames(column fsm.AuthField, expand func(fsm.AuthToken) []string) (n Names) {
	isMangledByJSON := func(name string) bool { return !utf8.ValidString(name) }
	for _, t := range column {
		switch names := expand(t); {
		case t.IsKeyword("all"):
			n.HasAll = true
		case names == nil || strings.HasPrefix(t.Text, "/") || slices.ContainsFunc(names, isMangledByJSON):
			n.Pattern += t.Raw + ","
		default:
			n.List = append(n.List, names...)
		}
	}
	slices.Sort(n.List)
	return n
}

func expandDatabase(t fsm.AuthToken) []string {
	switch {
	case t.IsKeyword("replication"):
		return []string{PhysicalReplication}
	case t.IsKeyword("sameuser") || t.IsKeyword("samerole") || t.IsKeyword("samegroup"):
		return nil
	}
	return []string{t.Text}
}

func (s Server) expandUser(t fsm.AuthToken) []string {
	if group, isGroup := strings.CutPrefix(t.Text, "+"); isGroup && !t.Quoted {
		return s.Members[group]
	}
	return []string{t.Text}
}

// listNetworks converts the address column. It does not resolve the nodes' names, so that logins need no DNS.
func (s Server) listNetworks(
	ctx context.Context, line fsm.AuthLine, isForNodes bool,
) (networks []netip.Prefix, isUnknown bool) {
	switch t := line[addressColumn][0]; {
	case t.IsKeyword("all"):
		return []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}, false
	case t.IsKeyword("samenet"):
		return s.Interfaces, s.Interfaces == nil
	case t.IsKeyword("samehost"):
		for _, network := range s.Interfaces {
			networks = append(networks, netip.PrefixFrom(network.Addr(), network.Addr().BitLen()))
		}
		return networks, networks == nil
	case strings.HasPrefix(t.Text, "."):
		return nil, true
	case !isForNodes && line.MethodColumn() == addressColumn+1 && !strings.Contains(t.Text, "/"):
		return s.resolve(ctx, t.Text)
	}
	if network, isNetwork := line.Network(); isNetwork {
		return []netip.Prefix{network}, false
	}
	return nil, true
}

// resolve returns the addresses of a host name that also resolve back to that name, as PostgreSQL requires.
func (s Server) resolve(ctx context.Context, host string) (networks []netip.Prefix, hasFailed bool) {
	isFailure := func(err error) bool {
		failure, isFromDNS := errors.AsType[*net.DNSError](err)
		return err != nil && (!isFromDNS || !failure.IsNotFound)
	}
	addresses, err := s.Resolver.LookupNetIP(ctx, "ip", host)
	hasFailed = isFailure(err)
	for _, address := range addresses {
		address = address.Unmap()
		names, err := s.Resolver.LookupAddr(ctx, address.String())
		hasFailed = hasFailed || isFailure(err)
		if len(names) > 0 && strings.EqualFold(strings.TrimSuffix(names[0], "."), host) {
			networks = append(networks, netip.PrefixFrom(address, address.BitLen()))
		}
	}
	return networks, hasFailed
}
