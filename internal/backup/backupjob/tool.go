package backupjob

import (
	"errors"
	"sync"

	"matriarch/fsm"
	"matriarch/internal/backup"
	"matriarch/internal/backup/archive"
	"matriarch/pgmanager"
)

// toolCache creates the backup tool for this node's server, and reuses it while the settings stay the same.
type toolCache struct {
	pg   *pgmanager.Instance
	self fsm.NodeID

	checking sync.Mutex // serializes checks of the archive, so that older results cannot replace newer ones

	mu       sync.Mutex
	settings fsm.Backups // the settings for which tool was created
	server   backup.Server
	tool     backup.Tool
}

// Tool returns the cluster's backup tool for this node's server, or nil if backups are off.
func (c *toolCache) Tool(s *fsm.State) (backup.Tool, error) {
	b := s.Cluster.Settings.Backups
	if b.Tool == "" {
		return nil, nil //nolint:nilnil // Backups are off.
	}
	group := s.Nodes[c.self].Group
	server := c.describeServer(s.RepositoryName(group))
	// The tools read pg_control. The data directory may have lost it, so they use the directory being restored.
	if r := s.Groups[group].Restore; r != nil && r.GroupIsDown && r.Node == c.self || c.pg.Staging.IsCloneReplaying() {
		var err error
		server.DataDir, err = c.pg.Staging.ResolveInCopy(".")
		if err != nil {
			return nil, err
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.tool != nil && c.settings == b && c.server == server {
		return c.tool, nil
	}
	t, err := backup.New(b.Tool, server, c.pg.Host)
	if err != nil {
		return nil, err
	}
	c.settings = b
	c.server = server
	c.tool = t
	return t, nil
}

// requireTool returns the cluster's backup tool, or an error if backups have been switched off since the job began.
func (c *toolCache) requireTool(s *fsm.State) (backup.Tool, error) {
	t, err := c.Tool(s)
	if err == nil && t == nil {
		err = errors.New("backups were turned off while the job was running")
	}
	return t, err
}

// describeServer returns what the backup tool needs to know about this node's server. The argument name is the server's
// name in the repository.
func (c *toolCache) describeServer(name string) backup.Server {
	h := c.pg.Host
	server := backup.Server{Name: name, DataDir: h.DataDir, SocketDir: h.SocketDir, Port: h.Port, User: h.Superuser}
	server.Major = h.Tools().Version.Major()
	if !c.pg.Settings.UsesManagedIdent() {
		server.Password = c.pg.Sessions.SuperuserPassword()
	}
	return server
}

// Store returns the WAL archive. The archive is accessed through the cluster's backup tool or, if there is no such
// tool, through the operator's own archive_command. Store returns nil if neither is configured. The boolean result is
// true if WAL can also be fetched from the archive.
func (c *toolCache) Store(s *fsm.State) (archive.Store, bool, error) {
	if s.Cluster.Settings.Backups.Tool != "" {
		t, err := c.Tool(s)
		return t, true, err
	}
	push, get := c.pg.Settings.UserArchiveCommands()
	if push == "" {
		return nil, false, nil
	}
	return archive.Commands{Archive: push, Restore: get, DataDir: c.pg.Host.DataDir, Runner: c.pg.Host}, get != "", nil
}

// RestoreStore returns the archive that the operator's restore_command reads, or nil if there is no such command.
func (c *toolCache) RestoreStore() archive.Store {
	_, get := c.pg.Settings.UserArchiveCommands()
	if get == "" {
		return nil
	}
	return archive.Commands{Restore: get, DataDir: c.pg.Host.DataDir, Runner: c.pg.Host}
}
