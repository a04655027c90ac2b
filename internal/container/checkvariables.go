package container

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/config"
	"matriarch/internal/objection"
	"matriarch/internal/ops"
)

// refusedSettingsError reports that the state machine would refuse MATRIARCH_SETTINGS. A retry cannot succeed, so the
// container exits. An unreachable backup repository is not such a refusal, because it may be an outage.
type refusedSettingsError struct{ error }

// checkSettings returns a refusedSettingsError if this container is the first peer, and its settings cannot be applied
// to the cluster state s.
func (e Environment) checkSettings(s *fsm.State) error {
	wanted := s.Cluster.Settings
	err := e.assignSettings(&wanted)
	if err == nil {
		err = ops.AsError(s.Simulate(time.Now(), s.Cluster.ReplaceSettings(wanted, fsm.Author{})))
	}
	if err != nil && e.isFirstPeer() {
		return refusedSettingsError{fmt.Errorf("the cluster refuses MATRIARCH_SETTINGS: %w", err)}
	}
	return nil
}

// checkDatabase returns an error if MATRIARCH_DATABASE has changed since the previous start, unless the new value is
// one of managedDatabases or is listed in MATRIARCH_SETTINGS. An unchanged variable therefore never prevents a start.
func (e Environment) checkDatabase(previous string, managedDatabases []string) error {
	settings := fsm.Settings{Databases: managedDatabases}
	_ = e.assignSettings(&settings) // ParseEnvironment has validated the assignments.
	if previous == "" || previous == e.Database || slices.Contains(settings.Databases, e.Database) {
		return nil
	}
	return fmt.Errorf("MATRIARCH_DATABASE has changed from %s to %s, but no running node lists that database as "+
		"managed: restore the former value, or add databases=%[1]s,%[2]s to MATRIARCH_SETTINGS", previous, e.Database)
}

// checkVariablesOfMember compares a member's environment with its volume, and with the cluster state if another node
// answers. It changes nothing.
func (e *entryPoint) checkVariablesOfMember(ctx context.Context, cfg config.Config) error {
	if !e.volume.stateDir().Exists() || exists(e.volume.path(noAgentFileName)) {
		return nil
	}
	previous, _ := os.ReadFile(e.volume.path(stateDirName, databaseFileName)) // The first start has no such file.
	ctx, cancel := context.WithTimeout(ctx, quickQueryTimeout)
	defer cancel()
	if client, err := admin.Open(cfg); err == nil {
		defer client.Close()
		if status, err := client.Cluster(ctx); err == nil && status.Raft.Leads {
			return objection.Join(e.env.checkSettings(status.State),
				e.env.checkDatabase(string(previous), status.State.Cluster.Settings.Databases))
		}
	}
	return e.env.checkDatabase(string(previous), nil)
}
