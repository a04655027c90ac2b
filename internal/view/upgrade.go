package view

import (
	"fmt"
	"slices"
	"strings"

	"matriarch/fsm"
)

// Upgrade describes the progress of a rolling upgrade.
type Upgrade struct {
	ClusterVersion int           `json:"active_protocol"` // the version of the Raft commands that the cluster uses
	CommonVersion  int           `json:"common_protocol"` // the newest version that every node supports
	Nodes          []UpgradeNode `json:"nodes"`
	// Postgres is the running or last major upgrade of PostgreSQL.
	Postgres fsm.MajorUpgrade `json:"postgres,omitzero"`
}

// UpgradeNode describes the version of Matriarch that one node runs.
type UpgradeNode struct {
	Name     string `json:"member"`
	Version  string `json:"version"`
	Protocol int    `json:"protocol"`           // the newest version of the Raft commands that the node supports
	Postgres int    `json:"postgres,omitempty"` // the major version of the node's running server
}

// NewUpgrade collects the version of the Raft commands that the cluster uses, and the version that each node supports.
func NewUpgrade(s *fsm.State) Upgrade {
	u := Upgrade{ClusterVersion: s.Cluster.ActiveProtocol, Postgres: s.Cluster.Upgrade}
	for _, id := range s.NodeIDs() {
		n := s.Nodes[id]
		u.Nodes = append(u.Nodes, UpgradeNode{
			Name: n.Name, Version: n.Version, Protocol: n.Protocol, Postgres: n.Report.PGVersion / 10000,
		})
		if len(u.Nodes) == 1 || n.Protocol < u.CommonVersion {
			u.CommonVersion = n.Protocol
		}
	}
	return u
}

// IsUnfinished reports whether every node supports a newer version of the Raft commands than the cluster uses. An
// operator can then finish the upgrade, or still downgrade the nodes.
func (u Upgrade) IsUnfinished() bool { return u.CommonVersion > u.ClusterVersion }

func (f *problemFinder) checkUpgrade() {
	if u := NewUpgrade(f.st.State); u.IsUnfinished() {
		f.addForCluster("upgrade-open",
			"the upgrade is not finished: every node supports protocol version %d, but the cluster still uses %d",
			u.CommonVersion, u.ClusterVersion)
	}
}

// checkCitusVersions adds a problem for each primary that refuses distributed queries because its versions of Citus
// differ. If there is no such primary, it adds one note for all other differences.
func (f *problemFinder) checkCitusVersions() {
	var details []string
	var packages []fsm.CitusVersion
	isDown := false
	for _, m := range f.cluster.Members {
		r := f.st.reportOf(f.st.State.Nodes[m.ID])
		if m.Silent || r.Citus.Package == "" {
			continue
		}
		packages = append(packages, r.Citus.Package)
		switch detail := describeCitusVersions(r.Citus); {
		case m.Role == RolePrimary && r.Citus.IsMismatched():
			f.addForMember(m, problemCitusVersion, "distributed queries fail on %s", m.Name).withDetail(detail)
			isDown = true
		case detail != "":
			details = append(details, fmt.Sprintf("on %s, %s", m.Name, detail))
		case f.st.State.HasCitusMismatch(m.Group, r):
			details = append(details, fmt.Sprintf("standby %s refuses distributed queries, because its library %s "+
				"does not fit the extension", m.Name, r.Citus.Library))
		}
	}
	slices.SortFunc(packages, fsm.CitusVersion.Compare)
	packages = slices.Compact(packages)
	if len(packages) > 1 {
		details = append(details, fmt.Sprintf("the hosts have packages from %s to %s", packages[0],
			packages[len(packages)-1]))
	}
	const maxDetails = 3
	if len(details) > maxDetails {
		details = append(details[:maxDetails], fmt.Sprintf("and %d more", len(details)-maxDetails))
	}
	if !isDown && len(details) > 0 {
		f.addForCluster("citus-upgrade", "an upgrade of Citus is not finished").withDetail(strings.Join(details, "; "))
	}
}

// describeCitusVersions says which versions of Citus differ on one server. It returns "" if they agree.
func describeCitusVersions(v fsm.CitusVersions) string {
	switch e := v.Extension; {
	case v.NeedsRestart() && (v.RejectsPackage() || !v.RejectsExtension()):
		return fmt.Sprintf("Citus package %s is installed, but PostgreSQL still runs library %s", v.Package, v.Library)
	case v.RejectsExtension() || e.IsOutdated():
		return fmt.Sprintf("Citus library %s is loaded, but database %s has version %s of extension %s",
			v.Library, e.Database, e.Version, e.Name)
	}
	return ""
}
