package backupjob

import (
	"sync"

	"matriarch/fsm"
	"matriarch/internal/archive"
	"matriarch/internal/backup"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
)

// toolCache knows who keeps the log and the backups of this node's group.
type toolCache struct {
	cfg  host.Config
	pg   *pgmanager.Instance
	self fsm.NodeID

	checking sync.Mutex // one check of the archive at a time: older findings must not replace newer ones

	mu     sync.Mutex
	of     fsm.Backups // that tool was made for
	server backup.Server
	tool   backup.Tool
}

// Tool is the cluster's backup tool for this node's server; nil: there is none.
func (k *toolCache) Tool(s *fsm.State) (backup.Tool, error) {
	b := s.Cluster.Settings.Backups
	if b.Tool == "" {
		return nil, nil //nolint:nilnil // as said above
	}
	name := s.RepositoryName(s.Nodes[k.self].Group)
	dir := k.cfg.DataDir
	if r := s.Groups[s.Nodes[k.self].Group].Restore; r != nil && r.Down && r.Node == k.self || k.pg.Staging.CloneReplays() { // tools read pg_control, which may be lost
		var err error
		if dir, err = k.pg.Staging.ResolveInCopy("."); err != nil {
			return nil, err
		}
	}
	server := k.describeServer(name)
	server.DataDir = dir
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.tool != nil && k.of == b && k.server == server {
		return k.tool, nil
	}
	t, err := backup.New(b.Tool, server, k.pg.Host)
	if err != nil {
		return nil, err
	}
	k.of, k.server, k.tool = b, server, t
	return t, nil
}

// describeServer returns this node's server under a name in the repository.
func (k *toolCache) describeServer(name string) backup.Server {
	return backup.Server{
		Name: name, DataDir: k.cfg.DataDir, SocketDir: k.cfg.SocketDir, Port: k.cfg.Port, User: k.cfg.Superuser,
	}
}

// Store is who takes the log: the cluster's tool, or else the commands that the operator gave PostgreSQL.
func (k *toolCache) Store(s *fsm.State) (archive.Store, bool, error) {
	if s.Cluster.Settings.Backups.Tool != "" {
		t, err := k.Tool(s)
		return t, true, err
	}
	push, get := k.pg.Settings.UserArchiveCommands()
	if push == "" {
		return nil, false, nil
	}
	return archive.Commands{Archive: push, Restore: get, DataDir: k.cfg.DataDir, Runner: k.pg.Host}, get != "", nil
}
