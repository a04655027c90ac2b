package view

import "matriarch/fsm"

// Upgrade describes the progress of a rolling upgrade.
type Upgrade struct {
	ClusterVersion int           `json:"active_protocol"` // the version of the Raft commands that the cluster uses
	CommonVersion  int           `json:"common_protocol"` // the newest version that every node supports
	Nodes          []UpgradeNode `json:"nodes"`
}

// UpgradeNode describes the version of Matriarch that one node runs.
type UpgradeNode struct {
	Name     string `json:"member"`
	Version  string `json:"version"`
	Protocol int    `json:"protocol"` // the newest version of the Raft commands that the node supports
}

// NewUpgrade collects the version of the Raft commands that the cluster uses, and the version that each node supports.
func NewUpgrade(s *fsm.State) Upgrade {
	u := Upgrade{ClusterVersion: s.Cluster.ActiveProtocol}
	for _, id := range s.NodeIDs() {
		n := s.Nodes[id]
		u.Nodes = append(u.Nodes, UpgradeNode{Name: n.Name, Version: n.Version, Protocol: n.Protocol})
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
