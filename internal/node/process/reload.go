package process

import (
	"errors"
	"fmt"

	"matriarch/internal/account"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/pgmanager/pgconf"
)

// CheckReloadable returns an error if the file cannot replace the current configuration while PostgreSQL runs.
func CheckReloadable(current config.Config, file string) error {
	var next config.Config
	err := account.WithOwnRights(func() (err error) {
		next, err = identity.LoadConfig(file)
		return err
	})
	if err != nil {
		return err
	}
	return errors.Join(errors.Join(PendingRestart(current.Complete(), next.Complete())...),
		pgconf.ValidateHBALines("postgresql.hba", next.PostgreSQL.HBA), identity.CheckDirectories(next))
}

// PendingRestart returns an error for each configuration change that takes effect only after a restart of the whole
// node. PostgreSQL and its sentinel were started with these settings, and both keep running during a reload. After such
// a reload, the agent would use a stale data directory, or a port on which no server listens.
func PendingRestart(current, next config.Config) (errs []error) {
	compare := func(key string, was, is any) {
		if was != is {
			errs = append(errs, fmt.Errorf("cannot change %s from %v to %v by a reload: "+
				"stop the whole node (systemctl stop matriarch) and start it again", key, was, is))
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
