package convert

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"matriarch/fsm"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// RelinkTarget describes a final upgrade to a standby that still has the old data.
type RelinkTarget struct {
	Major    int
	SystemID string // of the new version's data
	Former   fsm.FormerData
	// Claim returns an error unless the standby may give up its old data. Relink calls it before its last step.
	Claim func() error
}

// Relink builds a stopped standby's data directory of the new version from its old files and the converted node's
// delta. It does what PostgreSQL's manual does with rsync. The old directory stays usable until the new one is complete
// and durable. The last step then records that Install must follow, and that the old directory never starts again.
// The call may be repeated after an error or a crash.
func (c *Converter) Relink(ctx context.Context, target RelinkTarget, delta io.Reader) error {
	c.targetMu.Lock()
	defer c.targetMu.Unlock()
	p, err := c.Data.Locate()
	if err != nil {
		return err
	}
	old, oldErr := c.Host.WithVersion(c.Host.ReadMajorVersion(p.Path))
	next, nextErr := c.Host.WithVersion(target.Major)
	local, localErr := c.State.Read()
	if err := errors.Join(oldErr, nextErr, localErr, c.Host.Postmaster.RequireStopped()); err != nil {
		return err
	}
	if local.IsBroken() || old.Tools().Version.Major() >= target.Major {
		return errors.New("the data directory has no usable data of an older version")
	}
	next.DataDir = p.Path + targetSuffix
	if err := c.discard(ctx, next.DataDir); err != nil {
		return err
	}
	before, err := old.ControlData(ctx)
	if err != nil {
		return err
	}
	if err := checkReplayed(before, local.Lineage, target.Former); err != nil {
		return err
	}
	err = c.buildRelinked(ctx, next, delta)
	if err == nil {
		err = checkRelinked(ctx, next, before, target.SystemID)
	}
	if err == nil {
		err = next.SyncDataDir(ctx, next.DataDir)
	}
	if err == nil {
		err = target.Claim()
	}
	if err != nil {
		return errors.Join(err, c.discard(ctx, next.DataDir))
	}
	if err := c.Data.RemoveIncompleteDirs(true); err != nil { // A clone may have been interrupted.
		return err
	}
	return c.recordConversion(target.SystemID)
}

// DiscardInterruptedRelink removes the new directory if a crash has interrupted Relink before its last step. The links
// in that directory would keep a clone from reusing the space of the old files. No upgrade may be running.
func (c *Converter) DiscardInterruptedRelink(ctx context.Context) error {
	if !c.targetMu.TryLock() { // Relink removes the directory itself, and Install needs it.
		return nil
	}
	defer c.targetMu.Unlock()
	p, err := c.Data.Locate()
	if err != nil {
		return err
	}
	local, err := c.State.Read()
	if err != nil {
		return err
	}
	dir := p.Path + targetSuffix
	if u := local.Unfinished; u != nil && (u.ConvertingTo != "" || u.Swap != nil && u.Swap.From == dir) {
		return nil
	}
	return c.discard(ctx, dir)
}

func isStandby(control pgformat.ControlData) bool {
	return control.State == "shut down in recovery" || control.State == "in archive recovery"
}

// checkReplayed returns an error unless a stopped standby's files are those of the old version's shutdown checkpoint.
// A restartpoint writes a checkpoint's location into the control file only after it has synced all earlier changes,
// and no standby has received WAL after that checkpoint.
func checkReplayed(control pgformat.ControlData, lineage map[fsm.Timeline]fsm.Epoch, former fsm.FormerData) error {
	shutdown := former.Shutdown
	switch timeline := control.LastTimeline(); {
	case shutdown == nil || control.SystemID != former.SystemID || !isStandby(control):
		return errors.New("the data directory is not that of a standby from before the upgrade")
	case timeline != shutdown.Timeline || lineage[timeline] != shutdown.Epoch || control.Checkpoint != shutdown.LSN:
		return fmt.Errorf("its last restartpoint is at %s on timeline %d, but the old version ended at %s on "+
			"timeline %d", control.Checkpoint, timeline, shutdown.LSN, shutdown.Timeline)
	}
	return nil
}

// buildRelinked creates and fills the data directory of next. The standby keeps its own configuration files, and the
// locations of its WAL and its tablespaces.
func (c *Converter) buildRelinked(ctx context.Context, next *host.Host, delta io.Reader) error {
	layout, err := c.Data.PlanLayout(datadir.Footprint{})
	if err != nil {
		return err
	}
	if err := c.Data.CreateSibling(next.DataDir); err != nil {
		return err
	}
	u := &unpacker{
		oldDir: layout.Location.Path, newDir: next.DataDir, walDir: layout.WAL, major: next.Tools().Version.Major(),
	}
	if err := c.Host.Account.Do(func() error { return u.unpack(ctx, delta) }); err != nil {
		return err
	}
	if err := copyUserFiles(c.Host, next); err != nil {
		return err
	}
	return settings.MakeStandby(c.Host, next.DataDir)
}

// errChecksumsDiffer means that pg_checksums has changed only some members.
var errChecksumsDiffer = errors.New("data_checksums differs from the primary's")

// checkRelinked returns an error unless the new control file is from the final conversion, and fits the old pages.
func checkRelinked(ctx context.Context, next *host.Host, before pgformat.ControlData, systemID string) error {
	after, err := next.ControlData(ctx)
	switch {
	case err != nil:
		return err
	case after.SystemID != systemID:
		return fmt.Errorf("the received files have the system identifier %s instead of %s", after.SystemID, systemID)
	case after.Checksums != before.Checksums:
		return errChecksumsDiffer
	}
	return nil
}

// disableOldDirectory renames the old control file, as pg_upgrade does. The old directory shares its files with the new
// one, so it must be neither started nor relinked again.
func (c *Converter) disableOldDirectory(dir string) error {
	control := filepath.Join(dir, "global", "pg_control")
	return errutil.IgnoreNotExist(c.Host.Account.Do(func() error {
		return host.RenameDurably(control, control+".old")
	}))
}

// CheckRelinkable returns an error that says why this standby would need a clone after an upgrade, if that is already
// known. The argument is the primary's data_checksums.
func (c *Converter) CheckRelinkable(ctx context.Context, hasChecksums bool) error {
	control, err := c.Host.ControlData(ctx)
	if err != nil {
		return err
	}
	if control.Checksums != hasChecksums {
		return errChecksumsDiffer
	}
	major := c.Host.ReadMajorVersion(c.Host.DataDir)
	return c.Host.Account.Do(func() error { return checkSameFileSystems(c.Host.DataDir, major) })
}

// checkSameFileSystems returns an error if the files of a database cannot be linked into its new directory, which is
// created on the file system of the data directory or of the tablespace.
func checkSameFileSystems(dir string, major int) error {
	for _, database := range listDatabaseDirs(dir, major) {
		root := filepath.Join(dir, database, "..", "..")
		rootInfo, rootErr := os.Stat(root)
		info, err := os.Stat(filepath.Join(dir, database))
		if err == nil && rootErr == nil && versionOf(info).device != versionOf(rootInfo).device { // It may be dropped.
			return fmt.Errorf("%s is on another file system than %s", filepath.Join(dir, database), root)
		}
	}
	return nil
}
