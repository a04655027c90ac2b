package pgconf

import (
	"net/netip"
	"slices"

	"matriarch/fsm"
)

// FindLockout returns a condition if the user's lines are meant to admit TCP clients, but earlier reject lines match
// all of these clients. Otherwise it returns the zero Condition. The client probe cannot detect this situation, because
// it has a line of its own. A server that expects no clients has no lockout.
func (h HBA) FindLockout() (found fsm.Condition) {
	if !h.ExpectsClients {
		return fsm.Condition{}
	}
	var rejecting []Rule
	for _, rule := range ParseRules(expandDefaultLine(h.Lines, h.defaultLines())) {
		line := rule.Line
		switch {
		case len(line) <= addressColumn || line.Word(typeColumn) == "local" ||
			line.Word(databaseColumn) == "replication":
		case line.Word(line.MethodColumn()) == "reject":
			rejecting = append(rejecting, rule)
		default:
			i := slices.IndexFunc(rejecting, func(r Rule) bool { return shadowsEverywhere(r.Line, line) })
			if i < 0 {
				return fsm.Condition{}
			}
			found = fsm.ClientsLockedOut.With(rejecting[i].Label)
		}
	}
	return found
}

// shadowsEverywhere is like shadows, for all addresses that the later line may match.
func shadowsEverywhere(earlier, later fsm.AuthLine) bool {
	if network, ok := ruleNetwork(later); ok {
		return shadows(earlier, later, network)
	}
	return shadows(earlier, later, netip.MustParsePrefix("0.0.0.0/0")) &&
		shadows(earlier, later, netip.MustParsePrefix("::/0"))
}
