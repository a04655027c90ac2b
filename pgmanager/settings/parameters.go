package settings

import (
	"maps"
	"path/filepath"
	"slices"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
)

// ClusterParameters holds the PostgreSQL parameters and access rules that operators have stored in the cluster state
// for this node, at cluster, group or node scope. The node's configuration file takes precedence over them. The
// exception is the field OnTrial, whose values are being tested and override that file.
type ClusterParameters struct {
	Parameters map[string]string `json:"parameters,omitempty"` // names in lower case
	HBA        []string          `json:"hba,omitempty"`        // lines of pg_hba.conf for clients
	Ident      []string          `json:"ident,omitempty"`      // lines of pg_ident.conf, in addition to the node's
	OnTrial    map[string]string `json:"on_trial,omitempty"`   // parameters on trial, which override the node's file
	Revision   uint64            `json:"revision,omitempty"`   // the revision of these values

	ClosedByDefault bool `json:"closed_by_default,omitempty"` // see pgformat.HBA.ClosedByDefault
	// BackupTool is the tool that archives the WAL, if any. It is saved because a server that started with an outdated,
	// empty value would discard the segments that wait to be archived.
	BackupTool string `json:"backup_tool,omitempty"`

	// These fields identify the replicated state that the values come from.
	Node        fsm.NodeID `json:"node,omitempty"`
	Incarnation uint64     `json:"incarnation,omitempty"`
	Index       uint64     `json:"index,omitempty"`
}

// readClusterParameters returns nil if no parameters have been saved.
func readClusterParameters(cfg host.Config) (*ClusterParameters, error) {
	var saved ClusterParameters
	if err := host.ReadRunJSON(clusterParametersFile(cfg), &saved); err != nil {
		return nil, errutil.Wrap(errutil.IgnoreNotExist(err), "could not read the saved cluster-wide PostgreSQL "+
			"parameters")
	}
	return &saved, nil
}

// olderThan reports whether g was read from an older version of the cluster state than o. Parameters that were not read
// from the cluster state at all also count as older.
func (g ClusterParameters) olderThan(o ClusterParameters) bool {
	switch {
	case g.Node != "" && g.Node != o.Node:
		return false
	case g.Incarnation != o.Incarnation:
		return g.Incarnation < o.Incarnation
	}
	return g.Index < o.Index || g.Revision < o.Revision
}

func (g ClusterParameters) equal(o ClusterParameters) bool {
	return maps.Equal(g.Parameters, o.Parameters) && maps.Equal(g.OnTrial, o.OnTrial) && slices.Equal(g.HBA, o.HBA) &&
		slices.Equal(g.Ident, o.Ident) && g.ClosedByDefault == o.ClosedByDefault && g.BackupTool == o.BackupTool
}

func clusterParametersFile(c host.Config) string {
	return filepath.Join(c.RunDir, "cluster-parameters.json")
}

// ClusterParameters returns the parameters that were last saved.
func (f *Files) ClusterParameters() ClusterParameters {
	if g := f.cluster.Load(); g != nil {
		return *g
	}
	return ClusterParameters{}
}

// storeClusterParameters saves the parameters to disk, so that a restarted agent applies the same values. After a
// change, the parameters that PostgreSQL has refused are tried again.
//
// It ignores parameters that are older than the stored ones, because outdated access rules may admit clients that have
// since been locked out. Older parameters are passed when a restarted agent begins with an old Raft snapshot. The empty
// parameters that a rewind passes are ignored in the same way.
func (f *Files) storeClusterParameters(next ClusterParameters) error {
	old := f.cluster.Load()
	if old != nil && next.olderThan(*old) {
		return nil
	}
	if old != nil && old.equal(next) && old.Node == next.Node && old.Incarnation == next.Incarnation {
		f.cluster.Store(&next)
		return nil
	}
	err := f.Host.UpdateRunJSON(clusterParametersFile(f.Host.Config), next, host.AgentOnly)
	f.cluster.Store(&next)
	f.refusedMu.Lock()
	clear(f.refused)
	f.refusedMu.Unlock()
	return err
}

// LoadClusterParameters loads the parameters that an earlier agent has saved.
func (f *Files) LoadClusterParameters() error {
	saved, err := readClusterParameters(f.Host.Config)
	f.cluster.Store(saved)
	return err
}
