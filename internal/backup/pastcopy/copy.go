package pastcopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"matriarch/citus"
	"matriarch/citus/plan"
	"matriarch/fsm"
	"matriarch/internal/backup/newcluster"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/rebuild"
	"matriarch/transport/rpc"
)

// Copy is a copy of the cluster's past.
type Copy struct {
	Server   host.Config // the local node's server, with passwords that are not its own
	StateDir string
	State    *fsm.State
	Client   rpc.Sender
	Parent   string // the directory in which the copy is built
	// Target is a named restore point. For a time, it has no name, and that time in both From and At.
	Target   fsm.RestorePoint
	Progress io.Writer
	Printf   func(format string, args ...any)

	dir         string
	source      fsm.Source
	archiveEnds map[fsm.GroupID]fsm.LSN
}

// Access says how to use a running copy.
type Access struct {
	Host       string    `json:"host"` // the directory of the Unix socket
	Port       int       `json:"port"`
	User       string    `json:"user"`
	LastCommit time.Time `json:"last_commit,omitzero"` // the newest commit in any group
	// GroupsMayDiffer means that a distributed transaction may have committed in only some of the groups.
	GroupsMayDiffer bool `json:"groups_may_differ,omitempty"`
	// ForeignServers lists the foreign servers that could not be detached from production.
	ForeignServers []string `json:"foreign_servers,omitempty"`
}

// Run builds and starts the copy, calls onOpen, and deletes the copy when ctx ends. That end is no error.
func (c *Copy) Run(ctx context.Context, onOpen func(Access) error) (err error) {
	c.source, err = planSource(c.State, c.Target)
	if err != nil {
		return err
	}
	if strings.ContainsAny(c.Parent, ", '\"") { // Such a path is not valid in a list of socket directories.
		return message.Errorf("the path %q contains a comma, a space or a quote:"+diskHint, c.Parent)
	}
	var remove func() error
	c.dir, remove, err = createDirectory(ctx, c.StateDir, c.Parent)
	if err != nil {
		return err
	}
	defer func() {
		if ctx.Err() != nil { // The interrupted step would blame the backup.
			err = nil
		}
		err = errors.Join(err, remove())
	}()
	if err := checkRoom(c.dir, c.source); err != nil {
		return err
	}
	c.archiveEnds = map[fsm.GroupID]fsm.LSN{}
	for _, id := range slices.Sorted(maps.Keys(c.source.Parts)) { // A primary may change during the long restores.
		c.archiveEnds[id], err = c.archiveUpTo(ctx, id, c.Target.At)
		if err != nil {
			return err
		}
	}
	servers, running := errgroup.WithContext(ctx)
	servers.Go(func() error { return watchRoom(running, c.dir) })
	servers.Go(func() error {
		access, err := c.startGroups(running, servers)
		if err != nil {
			return err
		}
		return onOpen(access)
	})
	return servers.Wait()
}

// startGroups restores the coordinator and then its workers. Their servers run in goroutines of servers.
func (c *Copy) startGroups(ctx context.Context, servers *errgroup.Group) (Access, error) {
	access := Access{Host: c.socketDir(0), Port: rebuild.CopyPort}
	var started []*rebuild.Restorer
	for groups := []fsm.GroupID{0}; len(groups) > 0; groups = groups[1:] {
		restorer, result, err := c.restoreGroup(ctx, groups[0])
		if err != nil {
			return access, fmt.Errorf("could not restore %s: %w", c.State.Label(groups[0]), err)
		}
		fork, err := restorer.ReadFork(ctx)
		if err != nil {
			return access, err
		}
		if fork.LastTime.After(access.LastCommit) {
			access.LastCommit = fork.LastTime
		}
		access.ForeignServers = append(access.ForeignServers, result.UnchangedServers...)
		if groups[0] == 0 {
			groups = append(groups, result.Topology.Workers()...)
			access.User, access.GroupsMayDiffer = result.Superuser, len(groups) > 1 && c.Target.Name == ""
		}
		wait, err := restorer.StartCopy(ctx, access.User, c.serverSettings(groups[0], result))
		if err != nil {
			return access, err
		}
		servers.Go(wait)
		started = append(started, restorer)
	}
	for _, restorer := range started {
		if err := restorer.VisitDatabases(ctx, citus.FinishTransactions); err != nil {
			return access, err
		}
	}
	return access, nil
}

func (c *Copy) socketDir(id fsm.GroupID) string { return filepath.Join(c.dir, fmt.Sprint(id), "run") }

func (c *Copy) serverSettings(id fsm.GroupID, result newcluster.CopyResult) map[string]string {
	if result.Topology == nil {
		return nil
	}
	return map[string]string{
		"shared_preload_libraries": "citus", "citus.local_hostname": c.socketDir(id),
		"citus.enable_statistics_collection": "off",
		// A group that is not running yet would look as if it had no prepared transactions.
		"citus.recover_2pc_interval": "-1",
	}
}

func (c *Copy) restoreGroup(
	ctx context.Context, id fsm.GroupID,
) (_ *rebuild.Restorer, result newcluster.CopyResult, err error) {
	if err := requireBackup(c.State, c.source, id); err != nil {
		return nil, result, err
	}
	copier, err := c.newCopier(id)
	if err != nil {
		return nil, result, err
	}
	defer copier.PG.Close()
	addresses := map[fsm.GroupID]plan.Addr{}
	for group := range c.State.Groups {
		addresses[group] = plan.Addr{Host: c.socketDir(group), Port: rebuild.CopyPort}
	}
	copier.AfterDetach = func(ctx context.Context, db *pgx.Conn) error { return citus.Readdress(ctx, db, addresses) }
	result, err = copier.CopyGroup(ctx, id, c.Target.At, c.archiveEnds[id])
	return copier.PG.Restorer, result, err
}

// newCopier returns a Copier that writes only below the group's directory in the copy.
func (c *Copy) newCopier(id fsm.GroupID) (*newcluster.Copier, error) {
	own, dir := c.Server, filepath.Dir(c.socketDir(id))
	tablespaces := filepath.Join(dir, "tablespaces")
	account, err := host.AccountFor(own.User, own.DataDir)
	if err == nil {
		err = osuser.MkdirAllTraversable(dir)
	}
	if err == nil {
		err = cmp.Or(os.Mkdir(tablespaces, 0o700), os.Chown(tablespaces, int(account.UID), int(account.GID)))
	}
	if err != nil {
		return nil, err
	}
	cfg := own
	cfg.DataDir, cfg.RunDir, cfg.SocketDir = filepath.Join(dir, "pgdata"), filepath.Join(dir, "pg"), c.socketDir(id)
	cfg.User, cfg.ServerLogFile, cfg.Parameters = account.Name, filepath.Join(dir, "postgresql.log"), nil
	cfg.WALDir, cfg.TablespaceMap = "", map[string]string{datadir.AnyLocation: tablespaces}
	copier, err := newcluster.NewCopier(cfg, c.source, c.Progress)
	if err != nil {
		return nil, err
	}
	return copier, copier.PG.Host.UseVersion(copier.PG.Host.ReadMajorVersion(own.DataDir))
}
