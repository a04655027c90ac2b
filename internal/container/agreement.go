package container

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/config"
	"matriarch/internal/ops"
	"matriarch/internal/view"
	"matriarch/transport"
)

// refusalPeriod is how long a running cluster must keep refusing the settings before the container exits. A shorter
// refusal may come from a backup repository that is briefly unavailable.
const refusalPeriod = 15 * time.Second

// variableError reports that the cluster contradicts an environment variable. The container then exits.
type variableError struct{ error }

// checkDatabaseIsManaged returns an error unless managed includes the given value of MATRIARCH_DATABASE.
func checkDatabaseIsManaged(managed []string, database string) error {
	if !slices.Contains(managed, database) {
		return fmt.Errorf("MATRIARCH_DATABASE is %s, but the cluster manages %v: correct the variable, or add the "+
			"database with 'matriarch config set databases=...'", database, managed)
	}
	return nil
}

// checkAgainstSettings returns a variableError if the cluster would not manage MATRIARCH_DATABASE, even after the first
// peer has applied MATRIARCH_SETTINGS to the given settings.
func (e Environment) checkAgainstSettings(settings fsm.Settings) error {
	if err := e.assignSettings(&settings); err != nil {
		return variableError{fmt.Errorf("MATRIARCH_SETTINGS: %w", err)}
	}
	if err := checkDatabaseIsManaged(settings.Databases, e.Database); err != nil {
		return variableError{err}
	}
	return nil
}

// checkVariablesBeforeStart compares a member's environment with the Raft leader's settings. It returns nil if no
// leader answers, and provision then repeats the comparison after the agent has started.
func (e *entryPoint) checkVariablesBeforeStart(ctx context.Context, cfg config.Config) (err error) {
	ctx, cancel := context.WithTimeout(ctx, quickQueryTimeout)
	defer cancel()
	if client, openErr := admin.Open(cfg); openErr == nil {
		defer client.Close()
		if status, queryErr := client.Cluster(ctx); queryErr == nil && status.Raft.Leads {
			err = e.env.checkAgainstSettings(status.State.Cluster.Settings)
		}
	}
	return err
}

// refusalTimer distinguishes settings that the cluster refuses from settings that it cannot apply yet.
type refusalTimer struct {
	refusedSince time.Time // zero unless the last attempt was refused while all servers were running
}

// classifyAttempt returns err, the result of an attempt to change the settings. It wraps err in a variableError if
// every attempt for refusalPeriod was refused although all servers were running.
func (t *refusalTimer) classifyAttempt(status view.Status, err error, now time.Time) error {
	isAnswer := ops.IsError[*ops.InvalidError](err) || ops.IsError[*ops.RefusedError](err) ||
		ops.IsError[*transport.Error](err)
	switch {
	case !isAnswer || errors.Is(err, context.Canceled) || !areAllServersRunning(status):
		t.refusedSince = time.Time{}
	case t.refusedSince.IsZero():
		t.refusedSince = now
	case now.Sub(t.refusedSince) >= refusalPeriod:
		return variableError{fmt.Errorf("the cluster refuses MATRIARCH_SETTINGS: %w", err)}
	}
	return err
}

func areAllServersRunning(status view.Status) bool {
	return !slices.ContainsFunc(status.State.Servers(), func(n fsm.Node) bool {
		_, isSilent := status.Silence(n.ID)
		primary, _ := status.State.Primary(n.Group)
		return isSilent || primary.ID != n.ID && n.Report.State != fsm.StateStreaming
	})
}
