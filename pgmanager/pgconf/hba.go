package pgconf

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"matriarch/fsm"
)

// Phase says who may connect.
type Phase int

// These are the phases in the order in which a server opens. The user's lines admit clients in every phase, because a
// client that pg_hba.conf rejects does not try its other hosts. But before Open, transactions are read-only, so clients
// that look for a primary take the server for a standby, and only members may replicate.
const (
	Closed  Phase = iota // clients, and the manager through the Unix socket
	Members              // also the cluster's nodes: replication, and the superuser for Citus, rewind and metadata
	Open                 // also writes, Citus' links, and what else replicates by the user's lines
)

// String names the phase as logs do.
func (p Phase) String() string {
	switch p {
	case Closed:
		return "closed"
	case Members:
		return "members"
	case Open:
		return "open"
	}
	return fmt.Sprintf("phase(%d)", int(p))
}

// HBA is what the generated pg_hba file depends on.
type HBA struct {
	Phase            Phase
	Superuser        string
	ReplicationUser  string
	UsesManagedIdent bool     // the server goes by RenderIdent's file
	Nodes            []string // addresses of the nodes that need the superuser, own included: IP, CIDR or host name
	Standbys         []string // addresses of the group's nodes, which replicate
	Security         Security
	CitusLinks       bool     // also members of LinkRole come from the nodes, with the nodes' certificates: Citus' links
	SlotDatabase     string   // where standbys ask for slots; empty: nowhere
	Lines            []string // the user's; empty admits every client with a password, but neither of our roles
	OmitClientRules  bool     // no client lines are written, because they are in another file or not known to be valid
	ClosedByDefault  bool     // lines for all are not for our roles, and the default ones want TLS
	NoTLS            bool     // the server speaks none
}

// ManagerRole is a second superuser, only for nodes. It lets a node connect from any address even if the first
// superuser was altered. It needs the generated password everywhere, and also a certificate over the network.
const ManagerRole = "matriarch_manager"

// LinkRole is the role whose members Citus may log in between nodes by certificate alone. It has no login and no rights
// itself.
const LinkRole = "matriarch_links"

// defaultLines admit clients with a password from everywhere, but neither of our roles.
func (h HBA) defaultLines() []string {
	if h.ClosedByDefault { // which keeps our roles out by itself
		how := "hostssl"
		if h.NoTLS {
			how = "host"
		}
		out := []string{"local all all scram-sha-256", how + " all all all scram-sha-256"}
		// With TLS, these roles need a certificate from a node's address. A proxy's clients have none, and connect
		// without TLS.
		if h.admitsLinkRole() {
			for _, n := range h.Nodes {
				out = append(out, "hostnossl all +"+LinkRole+" "+hbaAddress(n)+" scram-sha-256")
			}
		}
		return out
	}
	return slices.Concat(rejectRole("all", h.Superuser)[1:], rejectRole("all", h.ReplicationUser), []string{
		"local all all scram-sha-256",
		"host all all 0.0.0.0/0 scram-sha-256",
		"host all all ::/0 scram-sha-256",
	})
}

// admitsLinkRole reports whether members of LinkRole come by certificate.
func (h HBA) admitsLinkRole() bool {
	return h.Phase >= Open && h.CitusLinks && h.Security.UsesCertificates()
}

// rejectRole returns the lines that reject one of Matriarch's roles. The members' lines have already admitted the
// nodes. A password alone must not give every client that reaches the port all data, for instance through a logical
// slot.
func rejectRole(databases, role string) []string {
	role = QuoteIdent(role)
	return []string{"local " + databases + " " + role + " reject", "host " + databases + " " + role + " all reject"}
}

// reservedRoleLines returns the rules for Matriarch's roles from other addresses. The user's lines apply only if they
// name the role.
func (h HBA) reservedRoleLines() []string {
	out := rulesForRole(h.Lines, h.Superuser)
	if len(out) > 0 && h.admitsMembersFromAnywhere() {
		out = append(out, "hostssl all "+QuoteIdent(h.Superuser)+" all cert")
	}
	return slices.Concat(out, rejectRole(everyDatabase, h.Superuser)[1:],
		rulesForRole(h.Lines, h.ReplicationUser), rejectRole(everyDatabase, h.ReplicationUser))
}

// admitsMembersFromAnywhere reports whether the superuser's certificate counts from an address that no node advertises,
// unless one of the user's lines matches first.
func (h HBA) admitsMembersFromAnywhere() bool {
	return h.Phase >= Open && h.Security.UsesCertificates()
}

// DefaultLine is what stands for the default lines among the user's.
const DefaultLine = fsm.DefaultLine

func expandDefaultLine(lines, std []string) (out []string) {
	if len(lines) == 0 {
		return std
	}
	for _, l := range lines {
		if fsm.IsDefaultLine(l) {
			out = append(out, std...)
		} else {
			out = append(out, l)
		}
	}
	return out
}

// renderClientRules returns the lines that follow the members' lines. mayMatchSuperuser reports whether one of the
// user's lines may apply to the superuser.
func (h HBA) renderClientRules() (lines []string, mayMatchSuperuser bool) {
	userLines := expandDefaultLine(h.Lines, h.defaultLines())
	if h.ClosedByDefault {
		return append(h.reservedRoleLines(), userLines...), len(rulesForRole(h.Lines, h.Superuser)) > 0
	}
	return userLines, len(h.Lines) > 0
}

// RenderHBA renders the pg_hba file. The first matching line counts, hence the manager's come first and the user's
// cannot lock it out. Where nodes show certificates their addresses do not matter: a reverse name may differ, and a
// node may come from an address at which it does not listen.
func RenderHBA(h HBA) []byte {
	var b strings.Builder
	line := func(f ...string) { b.WriteString(strings.Join(f, " ") + "\n") }
	b.WriteString("# Written by Matriarch; changes are overwritten. Phase: " + h.Phase.String() + ".\n")
	manager, certificates := QuoteIdent(ManagerRole), h.Security.UsesCertificates()
	lines, mayMatchSuperuser := h.renderClientRules()
	if h.UsesManagedIdent {
		line("local", "all", QuoteIdent(h.Superuser), "peer", "map="+identMap)
		if h.Phase >= Open { // a copy of a timeline that is not recorded yet could not be told from another's
			line("local", "replication", QuoteIdent(h.Superuser), "peer", "map="+identMap)
		}
	} else {
		line("local", "all", QuoteIdent(h.Superuser), "scram-sha-256")
	}
	line("local", "all", manager, "scram-sha-256")
	if certificates && h.Phase >= Members {
		line("hostssl", "all", manager, "all", "scram-sha-256", "clientcert=verify-ca")
	}
	line("host", "all", manager, "all", "reject")
	member := func(database, role string, anywhere bool, addresses []string) {
		if certificates && anywhere {
			line("hostssl", database, role, "all", "cert")
		}
		for _, n := range addresses {
			n = hbaAddress(n)
			if certificates && !anywhere {
				line("hostssl", database, role, n, "cert")
			}
			switch h.Security {
			case Required:
			case Both: // A client without a certificate must connect without TLS, or the line above refuses it.
				line("hostnossl", database, role, n, "scram-sha-256")
			default:
				line("host", database, role, n, "scram-sha-256")
			}
		}
	}
	if h.Phase >= Members {
		member("replication", QuoteIdent(h.ReplicationUser), true, h.Standbys)
		if h.SlotDatabase != "" {
			member(QuoteIdent(h.SlotDatabase), QuoteIdent(h.ReplicationUser), true, h.Standbys)
		}
		member("all", QuoteIdent(h.Superuser), !mayMatchSuperuser, h.Nodes)
	}
	if h.OmitClientRules {
		return []byte(b.String())
	}
	if h.admitsLinkRole() {
		for _, n := range h.Nodes { // Citus logs in as the session's user, whatever name the node's certificate bears
			line("hostssl", "all", "+"+LinkRole, hbaAddress(n), "trust", "clientcert=verify-ca")
		}
	}
	for _, l := range append(h.replicationRejectLines(), lines...) {
		line(strings.NewReplacer("\n", " ", "\r", " ").Replace(l))
	}
	if h.admitsMembersFromAnywhere() && mayMatchSuperuser && !h.ClosedByDefault {
		line("hostssl", "all", QuoteIdent(h.Superuser), "all", "cert")
	}
	return []byte(b.String())
}

// replicationRejectLines returns the lines that keep the user's lines from admitting replication clients before the server
// is open. Until then its timeline may be given up, and the number used again.
func (h HBA) replicationRejectLines() []string {
	if h.Phase >= Open || len(h.Lines) == 0 {
		return nil
	}
	return []string{"local replication all reject", "host replication all all reject"}
}

func hbaAddress(s string) string {
	if a, err := netip.ParseAddr(strings.Trim(s, "[]")); err == nil {
		return netip.PrefixFrom(a.WithZone(""), a.BitLen()).String()
	}
	if p, err := netip.ParsePrefix(s); err == nil {
		return p.String()
	}
	return QuoteIdent(s)
}
