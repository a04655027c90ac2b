package process

import (
	"context"
	"errors"

	"matriarch/internal/config"
	"matriarch/internal/diagnose/preflight"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
)

// CheckReloadable returns an error if the configuration file is invalid, or if it changes a setting that cannot be
// reloaded while PostgreSQL runs.
func CheckReloadable(ctx context.Context, current config.Config, file string) error {
	var next config.Config
	err := osuser.WithOwnRights(func() (err error) {
		next, err = statedir.LoadConfig(file)
		return err
	})
	current = current.Complete()
	o := preflight.Options{Running: &current}
	if invalid, ok := errors.AsType[*config.InvalidError](err); ok {
		return errlist.Join(preflight.CheckRemainingKeys(ctx, err, o).Err(),
			errlist.Join(PendingRestart(current, invalid.ResetInvalidKeys(current))...))
	}
	if err != nil {
		return err
	}
	res := preflight.Check(ctx, next, o)
	return errlist.Join(append(PendingRestart(current, next), res.Err())...)
}

// PendingRestart compares two configurations, and returns an error for each change that takes effect only after a
// restart of the whole node. These are the settings with which PostgreSQL and its sentinel were started. Both keep
// running during a reload, so an agent that applied such a change would look for PostgreSQL in the wrong data directory
// or on the wrong port.
func PendingRestart(current, next config.Config) (errs []error) {
	compare := func(key string, was, is any) {
		if was != is {
			errs = append(errs, message.Errorf("cannot change %s from %v to %v by a reload:"+
				"\nHINT: stop the whole node (systemctl stop matriarch) and start it again", key, was, is))
		}
	}
	compare("node.arbiter", current.Node.Arbiter, next.Node.Arbiter)
	compare("state_dir", current.StateDir, next.StateDir)
	compare("raft_dir", current.RaftDir, next.RaftDir)
	compare("sentinel.socket", current.Sentinel.Socket, next.Sentinel.Socket)
	compare("postgresql.data_dir", current.PostgreSQL.DataDir, next.PostgreSQL.DataDir)
	compare("postgresql.listen", current.PostgreSQL.Listen, next.PostgreSQL.Listen)
	compare("postgresql.socket_dir", current.PostgreSQL.SocketDir, next.PostgreSQL.SocketDir)
	return errs
}
