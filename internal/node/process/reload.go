package process

import (
	"errors"
	"fmt"
	"strconv"

	"matriarch/internal/account"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/pgmanager/pgconf"
)

// restartOnlyKeys are the keys with which PostgreSQL and its sentinel were started. Both keep running during a reload.
// Another data directory would be an older copy of the data, and no server would listen on another port.
var restartOnlyKeys = []struct {
	key string
	of  func(config.Config) string
}{
	{"node.arbiter", func(c config.Config) string { return strconv.FormatBool(c.Node.Arbiter) }},
	{"state_dir", func(c config.Config) string { return c.StateDir }},
	{"raft_dir", func(c config.Config) string { return c.RaftDir }},
	{"sentinel.socket", func(c config.Config) string { return c.Sentinel.Socket }},
	{"postgresql.data_dir", func(c config.Config) string { return c.PostgreSQL.DataDir }},
	{"postgresql.listen", func(c config.Config) string { return c.PostgreSQL.Listen }},
	{"postgresql.socket_dir", func(c config.Config) string { return c.PostgreSQL.SocketDir }},
}

// CheckReloadable returns an error if the file cannot replace the current configuration while PostgreSQL runs.
func CheckReloadable(now config.Config, file string) error {
	var next config.Config
	err := account.Own(func() (err error) {
		next, err = identity.LoadConfig(file)
		return err
	})
	if err != nil {
		return err
	}
	errs := PendingRestart(now.Complete(), next.Complete())
	return errors.Join(append(errs, pgconf.ValidateHBALines("postgresql.hba", next.PostgreSQL.HBA), identity.CheckFolders(next))...)
}

// PendingRestart lists the configuration changes that take effect only after a restart of the whole node.
func PendingRestart(now, next config.Config) (errs []error) {
	for _, l := range restartOnlyKeys {
		if was, is := l.of(now), l.of(next); was != is {
			errs = append(errs, fmt.Errorf("%s is %s, and %s in the file: it changes with a stop and start of the whole node (systemctl stop matriarch)", l.key, was, is))
		}
	}
	return errs
}
