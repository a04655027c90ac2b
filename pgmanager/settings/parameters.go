package settings

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"

	"matriarch/fsm"
	"matriarch/pgmanager/host"
)

// ClusterParameters holds what operators have set for the cluster, a group or a node. The node's configuration file
// takes precedence.
type ClusterParameters struct {
	Parameters map[string]string `json:"parameters,omitempty"` // names in lower case
	HBA        []string          `json:"hba,omitempty"`        // lines of pg_hba.conf for clients
	Ident      []string          `json:"ident,omitempty"`      // lines of pg_ident.conf, in addition to the node's
	Tried      map[string]string `json:"tried,omitempty"`      // the Parameters that override the node's configuration
	Revision   uint64            `json:"revision,omitempty"`   // the revision of these values

	ClosedByDefault bool `json:"closed_by_default,omitempty"` // see pgconf.HBA

	// These fields identify the replicated state that the values come from.
	Node        fsm.NodeID `json:"node,omitempty"`
	Incarnation uint64     `json:"incarnation,omitempty"`
	Index       uint64     `json:"index,omitempty"`
}

// readClusterParameters returns nil if no parameters have been saved.
func readClusterParameters(cfg host.Config) (*ClusterParameters, error) {
	b, err := host.ReadRunFile(clusterParametersFile(cfg))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var saved ClusterParameters
	if err == nil {
		err = json.Unmarshal(b, &saved)
	}
	if err != nil {
		return nil, fmt.Errorf("read the operators' parameters: %w", err)
	}
	return &saved, nil
}

// olderThan reports whether g comes from an older state than o, or from no state at all.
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
	return maps.Equal(g.Parameters, o.Parameters) && maps.Equal(g.Tried, o.Tried) && slices.Equal(g.HBA, o.HBA) &&
		slices.Equal(g.Ident, o.Ident) &&
		g.ClosedByDefault == o.ClosedByDefault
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
// change, the parameters that PostgreSQL has refused are tried again. Older parameters are ignored, because their
// access rules may be wider: a restarted agent begins with a Raft snapshot, and a rewind passes no parameters.
func (f *Files) storeClusterParameters(next ClusterParameters) error {
	old := f.cluster.Load()
	if old != nil && next.olderThan(*old) {
		return nil
	}
	if old != nil && old.equal(next) && old.Node == next.Node && old.Incarnation == next.Incarnation {
		f.cluster.Store(&next)
		return nil
	}
	b, err := json.Marshal(next)
	if err == nil {
		_, err = f.host.UpdateRunFile(clusterParametersFile(f.host.Config), b, host.AgentOnly)
	}
	f.cluster.Store(&next)
	f.refusedMu.Lock()
	clear(f.refused)
	f.refusedMu.Unlock()
	return err
}

// LoadClusterParameters loads the parameters that an earlier agent has saved.
func (f *Files) LoadClusterParameters() error {
	saved, err := readClusterParameters(f.host.Config)
	f.cluster.Store(saved)
	return err
}
