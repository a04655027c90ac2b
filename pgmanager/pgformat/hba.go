package pgformat

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"matriarch/fsm"
)

// Phase says how far a server has been opened to connections: to read-only clients, also to other nodes, or also to
// clients that write. It determines the generated pg_hba.conf, and whether transactions are read-only by default.
type Phase int

// A server passes through these phases in order. The user's pg_hba.conf lines admit clients in every phase, because a
// client that pg_hba.conf rejects does not try its other hosts. Before Open, however, transactions are read-only, so
// clients that look for a primary skip the server, and only cluster members may replicate.
const (
	Closed  Phase = iota // admits clients read-only, and the agent through the Unix socket
	Members              // also admits other nodes, for replication and as the superuser
	Open                 // also allows writes and all replication clients
)

// String returns the phase's name in lower case.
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

// HBA holds the inputs from which RenderHBA generates pg_hba.conf.
type HBA struct {
	Phase            Phase
	Superuser        string
	ReplicationUser  string
	UsesManagedIdent bool // the server reads the generated pg_ident.conf
	// IP addresses, networks or host names of the nodes that log in as the superuser, including this node
	Nodes           []string
	Standbys        []string // addresses of the group's nodes, which replicate
	Security        Security
	CitusLinks      bool     // Citus connects from the other nodes
	ForeignCA       bool     // the operator's CA can issue client certificates
	SlotDatabase    string   // the database that standbys use to synchronize slots, or empty
	Lines           []string // the user's lines; if empty, all roles except Matriarch's may log in by password
	OmitClientRules bool     // the client rules are in another file, or are not known to be valid
	// ClosedByDefault keeps lines for the user "all" from admitting Matriarch's roles, and makes the default lines
	// require TLS.
	ClosedByDefault bool
	NoTLS           bool   // the server does not support TLS
	ExpectsClients  bool   // applications connect to the server, and not only other nodes; see FindLockout
	Address         string // the IP address or host name that the server advertises
}

// ManagerRole is a second superuser role that only Matriarch's nodes use. It lets a node connect from any address even
// if an operator has altered the main superuser. It also calls Citus' functions and may own its extension, so that the
// connections which Citus opens get the role's parameters. It has the superuser's password and client certificate.
const ManagerRole = "matriarch_manager"

// ProbeRole is the role of the client probe. It has no privileges beyond those of PUBLIC, except to connect.
const ProbeRole = "matriarch_probe"

// defaultLines returns the default client rules. They admit clients from any address by password, but do not open
// Matriarch's superuser and replication roles to the network.
func (h HBA) defaultLines() []string {
	if h.ClosedByDefault { // reservedRoleLines already rejects Matriarch's roles.
		how := "hostssl"
		if h.NoTLS {
			how = "host"
		}
		return []string{"local all all scram-sha-256", how + " all all all scram-sha-256"}
	}
	return slices.Concat(rejectRole("all", h.Superuser)[1:], rejectRole("all", h.ReplicationUser), []string{
		"local all all scram-sha-256",
		"host all all 0.0.0.0/0 scram-sha-256",
		"host all all ::/0 scram-sha-256",
	})
}

// formatCertMethod returns the method and options of a line that admits the nodes' certificates. The operator's CA can
// issue any common name, but not the whole subject of these certificates (see TLS.ClientCAFile).
func (h HBA) formatCertMethod(options ...string) string {
	if h.ForeignCA {
		return "cert clientname=DN map=" + subjectMap
	}
	return strings.Join(append([]string{"cert"}, options...), " ")
}

// rejectRole returns a local and a host line that reject one of Matriarch's roles. Earlier lines have already admitted
// the cluster's nodes. Without these lines, any client with the role's password could read all data, for instance
// through a logical slot.
func rejectRole(databases, role string) []string {
	role = QuoteIdent(role)
	return []string{"local " + databases + " " + role + " reject", "host " + databases + " " + role + " all reject"}
}

// reservedRoleLines returns the pg_hba.conf rules for clients outside the cluster that log in as Matriarch's superuser
// or replication role. The rules reject these clients, unless one of the operator's lines lists the role by name. A
// line for "all" users is not enough.
func (h HBA) reservedRoleLines() []string {
	out := rulesForRole(h.Lines, h.Superuser)
	if len(out) > 0 && h.admitsMembersFromAnywhere() {
		out = append(out, "hostssl all "+QuoteIdent(h.Superuser)+" all "+h.formatCertMethod())
	}
	return slices.Concat(out, rejectRole(everyDatabase, h.Superuser)[1:],
		rulesForRole(h.Lines, h.ReplicationUser), rejectRole(everyDatabase, h.ReplicationUser))
}

// admitsMembersFromAnywhere reports whether pg_hba.conf accepts the superuser's client certificate from any address,
// and not only from the addresses that the nodes advertise. The operator's own rules for the superuser come first, and
// so take precedence.
func (h HBA) admitsMembersFromAnywhere() bool {
	return h.Phase >= Open && h.Security.UsesCertificates()
}

// DefaultLine is the placeholder that users write among their pg_hba.conf lines to insert Matriarch's default rules.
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

// renderClientRules returns the pg_hba.conf lines for clients, which follow the lines for cluster members.
// mayMatchSuperuser reports whether one of the user's lines may apply to the superuser.
func (h HBA) renderClientRules() (lines []string, mayMatchSuperuser bool) {
	userLines := expandDefaultLine(h.Lines, h.defaultLines())
	if h.ClosedByDefault {
		return append(h.reservedRoleLines(), userLines...), len(rulesForRole(h.Lines, h.Superuser)) > 0
	}
	return userLines, len(h.Lines) > 0
}

// RenderHBA returns the content of the generated pg_hba.conf. PostgreSQL uses the first matching line, so Matriarch's
// lines come first and the user's lines cannot lock Matriarch out. Nodes that present certificates are admitted from
// any address, because a node's reverse DNS name or source address may differ from the address that it advertises.
func RenderHBA(h HBA) []byte {
	var b strings.Builder
	line := func(f ...string) { b.WriteString(strings.Join(f, " ") + "\n") }
	b.WriteString("# Generated by Matriarch. Manual changes will be overwritten. Phase: " + h.Phase.String() + ".\n")
	manager, certificates := QuoteIdent(ManagerRole), h.Security.UsesCertificates()
	lines, mayMatchSuperuser := h.renderClientRules()
	if h.UsesManagedIdent {
		line("local", "all", QuoteIdent(h.Superuser), "peer", "map="+identMap)
		// Before Open, Raft has not recorded the timeline, and another node could reuse its number. A backup of it
		// would then be ambiguous.
		if h.Phase >= Open {
			line("local", "replication", QuoteIdent(h.Superuser), "peer", "map="+identMap)
		}
	} else {
		line("local", "all", QuoteIdent(h.Superuser), "scram-sha-256")
	}
	line("local", "all", manager, "scram-sha-256")
	member := func(database, role string, anywhere bool, addresses []string, options ...string) {
		if certificates && anywhere {
			line("hostssl", database, role, "all", h.formatCertMethod(options...))
		}
		for _, n := range addresses {
			n = hbaAddress(n)
			if certificates && !anywhere {
				line("hostssl", database, role, n, h.formatCertMethod())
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
		member("all", manager, true, h.Nodes, "map="+certificateMap)
	}
	line("host", "all", manager, "all", "reject")
	if h.Phase >= Members {
		member("replication", QuoteIdent(h.ReplicationUser), true, h.Standbys)
		if h.SlotDatabase != "" {
			member(QuoteIdent(h.SlotDatabase), QuoteIdent(h.ReplicationUser), true, h.Standbys)
		}
		member("all", QuoteIdent(h.Superuser), !mayMatchSuperuser, h.Nodes)
		for _, l := range h.probeLines() {
			line(l)
		}
	}
	if h.OmitClientRules {
		return []byte(b.String())
	}
	for _, l := range append(h.replicationRejectLines(), lines...) {
		line(strings.NewReplacer("\n", " ", "\r", " ").Replace(l))
	}
	if h.admitsMembersFromAnywhere() && mayMatchSuperuser && !h.ClosedByDefault {
		line("hostssl", "all", QuoteIdent(h.Superuser), "all", h.formatCertMethod())
	}
	return []byte(b.String())
}

// RenderAdoptedHBA returns the lines that precede the original lines in an adopted server's pg_hba.conf. If h.Lines is
// not empty, the result ends with lines that reject every client, so that the original lines no longer apply. The rules
// for clients are the same in every phase, because the server already has clients and standbys.
func RenderAdoptedHBA(h HBA) []byte {
	h.Phase, h.OmitClientRules = min(h.Phase, Members), true
	members := h
	members.Lines = nil
	out := RenderHBA(members)
	if len(h.Lines) == 0 {
		return out
	}
	lines, _ := h.renderClientRules()
	for _, l := range append(lines, "local "+everyDatabase+" all reject", "host "+everyDatabase+" all all reject") {
		out = append(out, strings.NewReplacer("\n", " ", "\r", " ").Replace(l)+"\n"...)
	}
	return out
}

// probeLines returns the pg_hba.conf lines for ProbeRole. The role logs in from this host and, with Citus, from the
// other nodes. It uses the superuser's certificate if the nodes use certificates. The user's lines never admit it.
func (h HBA) probeLines() (lines []string) {
	if len(h.Nodes) == 0 { // A server that was released from the cluster has no probe.
		return nil
	}
	role := QuoteIdent(ProbeRole)
	format := "host all %s %s scram-sha-256"
	if h.Security.UsesCertificates() {
		format = "hostssl all %s %s " + h.formatCertMethod("map="+certificateMap)
		lines = append(lines, fmt.Sprintf(format, role, "samehost"))
	}
	if h.CitusLinks {
		for _, n := range h.Nodes {
			lines = append(lines, fmt.Sprintf(format, role, hbaAddress(n)))
		}
	}
	if h.Security.AllowsPasswords() || h.NoTLS {
		lines = append(lines, "host all "+role+" samehost scram-sha-256")
	}
	return append(lines, rejectRole("all", ProbeRole)...)
}

// replicationRejectLines returns pg_hba.conf lines that reject replication clients from outside the cluster until the
// server accepts writes (the phase Open). Until then, a promotion may still be aborted, and another node may reuse the
// timeline's number. A client that had already streamed from that timeline would have the wrong WAL.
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
