package view

import "matriarch/fsm"

// Upgrade describes the progress of a rolling upgrade.
type Upgrade struct {
	ClusterVersion int           `json:"gate"`  // version of the commands that the cluster works with
	CommonVersion  int           `json:"known"` // version that every node's binary knows
	Nodes          []UpgradeNode `json:"nodes"`
}

// UpgradeNode is one node's binary.
type UpgradeNode struct {
	Name     string `json:"member"`
	Version  string `json:"version"`
	Protocol int    `json:"protocol"` // command version that it knows
}

// NewUpgrade compares the command versions of the nodes with that of the cluster.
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

// IsUnfinished reports whether every node knows a newer command version than the cluster uses. The upgrade can then be
// finished, or still be rolled back.
func (u Upgrade) IsUnfinished() bool { return u.CommonVersion > u.ClusterVersion }

func (f *problemFinder) checkUpgrade() {
	if u := NewUpgrade(f.st.State); u.IsUnfinished() {
		f.addForCluster("upgrade-open",
			"the upgrade is not finished: every node knows command version %d, the cluster uses %d", u.CommonVersion, u.ClusterVersion)
	}
}
