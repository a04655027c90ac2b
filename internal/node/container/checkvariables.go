package container

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/google/renameio/v2"

	"matriarch/fsm"
	"matriarch/internal/api/admin"
	"matriarch/internal/config"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
)

// refusedSettingsError reports that the state machine would refuse MATRIARCH_SETTINGS. A retry cannot succeed, so the
// container exits. An unreachable backup repository is not such a refusal, because it may be an outage.
type refusedSettingsError struct{ error }

// acceptedVariables holds the variables with which a node last became ready. A variable that still has that value
// never makes the container exit, whatever an operator has changed in the cluster since.
type acceptedVariables struct {
	Database string   `json:"database"`
	Settings []string `json:"settings"`
}

// readAcceptedVariables returns the zero value if the node has never been ready.
func (v Volume) readAcceptedVariables() (accepted acceptedVariables) {
	text, _ := os.ReadFile(v.path(stateDirName, variablesFileName))
	_ = json.Unmarshal(text, &accepted)
	return accepted
}

func (v Volume) saveAcceptedVariables(e Environment) error {
	text, _ := json.Marshal(acceptedVariables{e.Database, e.Settings})
	return renameio.WriteFile(v.path(stateDirName, variablesFileName), text, 0o600)
}

// checkSettingsChange returns a refusedSettingsError if this container is the first peer, and has new settings that
// cannot be applied to the cluster state s.
func (e Environment) checkSettingsChange(previous acceptedVariables, s *fsm.State) error {
	if !e.isFirstPeer() || slices.Equal(e.Settings, previous.Settings) {
		return nil
	}
	wanted := s.Cluster.Settings
	_ = e.assignSettings(&wanted) // ParseEnvironment has validated the assignments.
	if err := ops.AsError(s.Simulate(time.Now(), s.Cluster.ReplaceSettings(wanted, fsm.Author{}))); err != nil {
		return refusedSettingsError{fmt.Errorf("the cluster refuses MATRIARCH_SETTINGS: %w", err)}
	}
	return nil
}

// checkDatabaseChange returns an error if MATRIARCH_DATABASE has changed since the previous start, unless the new value
// is one of managedDatabases or is listed in MATRIARCH_SETTINGS.
func (e Environment) checkDatabaseChange(previous string, managedDatabases []string) error {
	settings := fsm.Settings{Databases: managedDatabases}
	_ = e.assignSettings(&settings) // ParseEnvironment has validated the assignments.
	if previous == "" || previous == e.Database || slices.Contains(settings.Databases, e.Database) {
		return nil
	}
	return fmt.Errorf("MATRIARCH_DATABASE has changed from %s to %s, but no running node lists that database as "+
		"managed: restore the former value, or list all databases in MATRIARCH_SETTINGS of every container",
		previous, e.Database)
}

// checkVariablesOfMember compares a member's environment with its volume, and with the cluster state if another node
// answers. It changes nothing.
func (e *entryPoint) checkVariablesOfMember(ctx context.Context, cfg config.Config) error {
	if !e.volume.stateDir().Exists() || exists(e.volume.path(noAgentFileName)) {
		return nil
	}
	previous := e.volume.readAcceptedVariables()
	ctx, cancel := context.WithTimeout(ctx, quickQueryTimeout)
	defer cancel()
	if client, err := admin.Open(cfg); err == nil {
		defer client.Close()
		if status, err := client.Cluster(ctx); err == nil {
			return errlist.Join(e.env.checkSettingsChange(previous, status.State),
				e.env.checkDatabaseChange(previous.Database, status.State.Cluster.Settings.Databases))
		}
	}
	return e.env.checkDatabaseChange(previous.Database, nil)
}
