// Package convert moves one server's data to a newer major version of PostgreSQL with pg_upgrade --link, and checks in
// advance whether that would work. Citus saves and restores its metadata in single-user mode, so that no client can
// see or change the metadata in between. A standby then links its own old files into a copy of the new catalogs.
package convert

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/fsm"
	"matriarch/internal/util/durable"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/fence"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/settings"
)

// These suffixes name the directories next to the data directory.
const (
	targetSuffix  = ".upgrade"       // the data directory of the new version
	scratchSuffix = ".upgrade-check" // the scratch server
	logSuffix     = ".upgrade-log"   // the reports of a failed pg_upgrade
)

// reportDir is where pg_upgrade writes its logs and reports, within the new data directory.
const reportDir = "pg_upgrade_output.d"

// Converter upgrades the local data directory.
type Converter struct {
	Host     *host.Host
	State    *host.StateStore
	Sessions *host.Sessions
	Data     *datadir.Dir
	Files    *settings.Files

	targetMu  sync.Mutex                   // held while the new data directory changes
	scratchMu sync.Mutex                   // held while the scratch server exists
	drained   atomic.Pointer[drainedSlots] // the result of the last DrainSlots

	interruptions int // how many calls of Analyze in a row were interrupted
}

// Prepare creates the empty data directory of the new major version, with the options of ReadInitOptions. It returns
// the directory's path and system identifier. The old server may be running.
func (c *Converter) Prepare(ctx context.Context, major int, options []string) (dir, systemID string, err error) {
	c.targetMu.Lock()
	defer c.targetMu.Unlock()
	if l, err := c.State.Read(); err != nil || l.IsBroken() { // An earlier attempt may have moved the data there.
		return "", "", cmp.Or(err, errors.New("the data directory is unusable"))
	}
	c.drained.Store(nil)
	w, err := c.openWorkspace(major, targetSuffix)
	if err != nil {
		return "", "", err
	}
	defer w.close()
	layout, err := c.Data.PlanLayout(datadir.Footprint{})
	if err != nil {
		return "", "", err
	}
	if layout.WAL != "" {
		options = append(slices.Clip(options), "--waldir="+layout.WAL)
	}
	if err := c.initDB(ctx, w.next, options); err != nil {
		return "", "", err
	}
	systemID, err = host.SystemIDOf(c.Host.Account, w.newDir)
	return w.newDir, systemID, err
}

func (c *Converter) initDB(ctx context.Context, h *host.Host, options []string) error {
	if err := c.discard(ctx, h.DataDir); err != nil {
		return err
	}
	if err := c.Data.CreateSibling(h.DataDir); err != nil {
		return err
	}
	args := []string{"-D", h.DataDir, "--auth=reject"}
	_, err := h.RunTool(ctx, "initdb", append(args, options...)...)
	return err
}

// VerifyShutdown returns an error unless the server has not run since its clean shutdown as a primary, has no
// prepared transaction, and loses no logical slot without consent.
func (c *Converter) VerifyShutdown(ctx context.Context, o fsm.UpgradeOptions) error {
	_, _, isClean, err := c.Host.ReadShutdownState(ctx)
	if err != nil {
		return err
	}
	if !isClean {
		return errors.New("PostgreSQL did not shut down cleanly, or has run since")
	}
	isEmpty, err := host.IsEmptyDir(c.Host.Account, c.Host.DataPath("pg_twophase"))
	if err == nil && !isEmpty {
		return errors.New("a transaction was prepared, but not committed, when PostgreSQL stopped")
	}
	if err == nil {
		_, err = c.verifySlots(ctx, o)
	}
	return err
}

// Convert moves the stopped server's data into the directory that Prepare has created with the given system
// identifier. Whatever the result, the old directory must never start again, and the local state says so. A
// repeated call succeeds only if the first one was completed. Convert also saves the delta for the standbys that have
// replayed the given shutdown checkpoint.
func (c *Converter) Convert(
	ctx context.Context, o fsm.UpgradeOptions, systemID string, shutdown *fsm.CleanShutdown,
) error {
	c.targetMu.Lock()
	defer c.targetMu.Unlock()
	w, err := c.openWorkspace(o.To, targetSuffix)
	if err != nil {
		return err
	}
	defer w.close()
	if id, _ := host.SystemIDOf(c.Host.Account, w.newDir); id != systemID {
		return fmt.Errorf("the prepared directory %s is missing, or was replaced", w.newDir)
	}
	if w.next.HasStandbySignal() { // The last step of a conversion writes that file.
		return nil
	}
	kept, err := c.verifySlots(ctx, o)
	if err != nil {
		return err
	}
	if err := c.retireOldDirectory(systemID); err != nil {
		return err
	}
	var syncing errgroup.Group // The new directory is synced while its delta is compressed.
	err = c.convertWithDelta(ctx, w, shutdown, func() error {
		if err := w.convert(ctx, o); err != nil {
			return c.keepReports(ctx, w, err)
		}
		if err := w.createSlots(ctx, kept); err != nil {
			return err
		}
		// A standby needs pg_control to have a sufficient wal_level, which pg_upgrade has reset.
		if _, err := w.querySingleUser(ctx, w.next, host.MaintenanceDB, "", "SELECT ''"); err != nil {
			return err
		}
		syncing.Go(func() error { return w.next.SyncDataDir(ctx, w.newDir) })
		return nil
	})
	if err := errors.Join(err, syncing.Wait()); err != nil {
		return err
	}
	if err := copyUserFiles(w.old, w.next); err != nil {
		return err
	}
	return settings.MakeStandby(c.Host, w.newDir)
}

// retireOldDirectory keeps the agent from ever starting the old directory, and lets pg_upgrade start it as a primary.
func (c *Converter) retireOldDirectory(systemID string) error {
	if err := c.recordConversion(systemID); err != nil {
		return err
	}
	return c.Host.RemoveFile(c.Host.DataPath("standby.signal"))
}

// recordConversion durably records that the directory with the given system identifier takes over the old one's files.
func (c *Converter) recordConversion(systemID string) error {
	if err := c.Host.Postmaster.RequireStopped(); err != nil {
		return err
	}
	return c.State.Update(func(l *host.LocalState) error {
		if l.IsBroken() {
			return errors.New("the conversion was interrupted")
		}
		l.Unfinished = &host.Unfinished{Kind: "upgrade", Since: time.Now().UTC(), ConvertingTo: systemID}
		return nil
	})
}

// keepReports kills the servers that a failed pg_upgrade has left, and moves its reports out of the new directory,
// which will be removed. The returned error says where they are.
func (c *Converter) keepReports(ctx context.Context, w *workspace, cause error) error {
	kept := strings.TrimSuffix(w.newDir, targetSuffix) + logSuffix
	err := errors.Join(c.killServer(ctx, c.Host.DataDir), c.killServer(ctx, w.newDir), c.Data.CreateSibling(kept))
	if err == nil {
		err = c.Host.Account.Do(func() error {
			return os.Rename(filepath.Join(w.newDir, reportDir), filepath.Join(kept, reportDir))
		})
	}
	if err != nil {
		return errors.Join(cause, errutil.IgnoreNotExist(err))
	}
	return fmt.Errorf("%w; its reports were moved to %s", cause, kept)
}

// killServer kills the processes of PostgreSQL in a data directory, even if ctx has ended.
func (c *Converter) killServer(ctx context.Context, dir string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), host.CancelGrace)
	defer cancel()
	return fence.KillAll(ctx, c.Host.Account, dir)
}

// serverEntry matches the entries of a data directory that neither initdb nor the operator creates.
var serverEntry = regexp.MustCompile(
	`^(postmaster\..*|backup_(label|manifest).*|` +
		`tablespace_map.*|current_logfiles|lost\+found|standby\.signal)$`)

// copyUserFiles gives the new data directory the operator's files of the old one, such as configuration files and
// certificates, in the place of those that initdb has written.
func copyUserFiles(old, next *host.Host) error {
	err := old.Account.Do(func() error {
		for _, name := range []string{"postgresql.conf", host.AutoConfName, "pg_hba.conf", "pg_ident.conf"} {
			if err := os.Remove(next.DataPath(name)); err != nil {
				return err
			}
		}
		return fs.WalkDir(os.DirFS(old.DataDir), ".", func(path string, entry fs.DirEntry, err error) error {
			_, missing := os.Lstat(next.DataPath(path))
			switch {
			case err != nil || path == ".":
				return err
			case missing != nil && !serverEntry.MatchString(path):
				to := next.DataPath(path)
				return errors.Join(copyEntry(entry, old.DataPath(path), to), durable.SyncDir(filepath.Dir(to)))
			case entry.IsDir():
				return fs.SkipDir
			}
			return nil
		})
	})
	return errutil.Wrap(err, "could not copy the configuration files")
}

// copyEntry creates an empty directory, or copies a symbolic link or a regular file. It uses a hard link if it may.
func copyEntry(entry fs.DirEntry, from, to string) error {
	if entry.IsDir() {
		return os.Mkdir(to, 0o700)
	}
	if target, err := os.Readlink(from); err == nil {
		return os.Symlink(target, to)
	}
	if !entry.Type().IsRegular() || os.Link(from, to) == nil {
		return nil
	}
	info, err := entry.Info()
	if err != nil {
		return errutil.IgnoreNotExist(err) // The checks run beside a live server.
	}
	file, err := os.Open(from)
	if err != nil {
		return err
	}
	return errors.Join(host.CreateFile(to, file), file.Close(), os.Chmod(to, 0o600|info.Mode()&0o100))
}

// Install replaces the data directory with the converted one, and renames the old directory. It first removes the old
// directory's tablespaces, because their locations now belong to the new directory, which has links to all their data.
func (c *Converter) Install(lineage map[fsm.Timeline]fsm.Epoch) error {
	c.targetMu.Lock()
	defer c.targetMu.Unlock()
	if isResumed, err := c.Data.ResumeSwap(); isResumed || err != nil {
		return err
	}
	p, err := c.Data.Locate()
	if err != nil {
		return err
	}
	id, err := host.SystemIDOf(c.Host.Account, p.Path+targetSuffix)
	if err != nil {
		return err
	}
	if err := c.disableOldDirectory(p.Path); err != nil {
		return err
	}
	if err := c.removeTablespaces(p.Path); err != nil {
		return err
	}
	now := time.Now().UTC()
	return c.Data.Replace(host.Swap{
		From: p.Path + targetSuffix, Stamp: host.Timestamp(now), SystemID: id, Lineage: lineage,
		Note: host.SetAsideNote{At: now, ReplacedBy: "major upgrade", IsPrefix: true},
	})
}

// removeTablespaces removes a data directory's links to tablespaces, and its version's subdirectory in each of them.
func (c *Converter) removeTablespaces(dir string) error {
	prefix := tablespacePrefix(c.Host.ReadMajorVersion(dir))
	links, err := c.Data.ListExternalDirs(dir)
	for _, link := range links {
		if filepath.Base(link.Link) == host.WALDirName {
			continue
		}
		entries, readErr := c.Host.Account.ReadDir(link.Dir)
		for _, entry := range entries {
			if strings.HasPrefix(entry.Name(), prefix) {
				err = errors.Join(err, c.Host.RemoveAll(filepath.Join(link.Dir, entry.Name())))
			}
		}
		err = errors.Join(err, errutil.IgnoreNotExist(readErr), c.Host.RemoveFile(link.Link))
	}
	return err
}

// DiscardUnused removes the new data directory of an aborted upgrade. It spares a directory with the group's system
// identifier, which is about to be installed. No upgrade may be running.
func (c *Converter) DiscardUnused(ctx context.Context, groupSystemID string) error {
	c.targetMu.Lock()
	defer c.targetMu.Unlock()
	p, err := c.Data.Locate()
	if err != nil {
		return err
	}
	id, err := host.SystemIDOf(c.Host.Account, p.Path+targetSuffix)
	if errutil.IgnoreNotExist(err) != nil || id == groupSystemID {
		return err
	}
	return c.discard(ctx, p.Path+targetSuffix)
}

// discard removes a directory of the new version that has never served clients, if it exists.
func (c *Converter) discard(ctx context.Context, dir string) error {
	p, err := c.Data.Locate()
	if err != nil || !c.Host.Exists(dir) {
		return err
	}
	if err := errors.Join(c.killServer(ctx, dir), c.removeTablespaces(dir)); err != nil {
		return err
	}
	return c.Data.Discard(p, dir)
}
