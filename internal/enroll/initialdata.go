package enroll

import (
	"log/slog"
	"slices"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/pgmanager"
	pghost "matriarch/pgmanager/host"
	"matriarch/transport"
)

// initialData describes existing data with which the first node of a group starts: the data directory of a server that
// Matriarch takes over (--adopt), or a restored backup of another cluster. The zero value means that there is none.
type initialData struct {
	topology   citus.Topology
	origin     fsm.Origin
	databases  []string
	parameters fsm.Parameters // of an adopted server, for the cluster state
	notes      []string       // what an adoption changes
	walDigest  []byte         // of a standby that joins its primary's group, as JSON
	// promote, unless nil, makes the standby of a foreign server a stopped primary. It must precede install.
	promote func() error
	// install prepares the data directory to run in the cluster. Its argument has the cluster's passwords.
	install func(*pgmanager.Instance, transport.JoinResponse) error
}

// installFor prepares an adopted or restored data directory to run in the cluster. The first node's response has
// only the cluster's generated passwords. installFor does nothing if there is no such data.
func (data initialData) installFor(h Host, cfg config.Config, res transport.JoinResponse) error {
	if data.install == nil {
		return nil
	}
	pgcfg, err := serverconfig.WithPasswords(cfg.Complete(), res.Secrets[statedir.Superuser],
		res.Secrets[statedir.Replication])
	if err != nil {
		return err
	}
	m, err := openInstance(h, pgcfg)
	if err != nil {
		return err
	}
	defer m.Close()
	return data.install(m, res)
}

// addToBootstrap records, in the Raft command that creates the cluster, where the existing data came from and which
// databases it contains. These databases replace the command's list of databases, or are added to that list if
// keepDatabases is true.
func (data initialData) addToBootstrap(first *fsm.Bootstrap, keepDatabases bool) {
	first.Origin, first.Adopted = data.origin, data.parameters
	set := &first.Settings
	if len(data.databases) > 0 && !keepDatabases {
		set.Databases = nil
	}
	for _, db := range data.databases {
		if !slices.Contains(set.Databases, db) {
			set.Databases = append(set.Databases, db)
		}
	}
}

// openInstance returns a manager for the local PostgreSQL, for use during bootstrap or join. TLS is turned off, because
// the node has no server certificates before it first runs.
func openInstance(h Host, cfg pghost.Config) (*pgmanager.Instance, error) {
	cfg.TLS = false
	return pgmanager.New(cfg, slog.New(slog.NewTextHandler(h.Err, nil)))
}
