// Package enroll makes this host a node of a cluster. It bootstraps a new cluster, joins an existing one, and recovers
// the cluster state from this node's Raft log or from a snapshot file. The node's agent is not running meanwhile,
// except during a repeated join. The command line and a container's first process both use the package.
package enroll

import (
	"fmt"
	"io"
	"path/filepath"
	"time"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/util/osuser"
)

// Host is the machine that bootstraps or joins, with the means to reach its operator.
type Host struct {
	ConfigFile string // the node's configuration file, which is written last
	Now        func() time.Time
	Err        io.Writer // receives the notes, and the output of PostgreSQL's programs and of the backup tool
	Warn       func(warnings ...string)
	// Confirm returns nil if the operator accepts the consequences of an adoption. Nothing else calls it.
	Confirm func(question string) error
	// EndDryRun is nil except in a dry run. Bootstrap then calls it instead of its first change, and returns its error.
	EndDryRun func(description string) error
}

// note prints each note that is not empty.
func (h Host) note(notes ...string) {
	for _, note := range notes {
		if note != "" {
			fmt.Fprintln(h.Err, "note:", note)
		}
	}
}

// Options are the options that Bootstrap and Join share.
type Options struct {
	Config config.Config // not validated until it is saved
	Group  *fsm.GroupID  // nil unless --group was given
	Proxy  ProxyDefaults // not yet applied to Config

	Adopt, Promote, AcceptsDataLoss bool
}

// SaveConfig writes the node's configuration file, and creates its directory if necessary.
func SaveConfig(cfg config.Config, path string) error {
	if err := osuser.MkdirAllTraversable(filepath.Dir(path)); err != nil {
		return fmt.Errorf("could not create the directory of the configuration file: %w", err)
	}
	return cfg.Save(path)
}
