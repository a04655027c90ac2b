package datadir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
)

// Footprint is the disk space that a clone or a restored backup of a server needs.
type Footprint struct {
	Size        int64 // in bytes, without the WAL and the tablespaces
	Tablespaces []Tablespace
	WALSize     int64 `json:"-"` // the bytes of WAL that a restored copy retains, beyond backupHeadroom
}

// Tablespace is a tablespace outside of the data directory.
type Tablespace struct {
	OID  string
	Path string
	Size int64 // bytes
}

// Layout lists the directories in which a clone or a restore is built. It mirrors the existing data directory, so that
// the data, the WAL and each tablespace stay on the disks that the operator has chosen.
type Layout struct {
	Location    RealLocation
	Dir         string // the new data directory, beside the old one
	Stamp       string // the timestamp in the names of the new WAL and tablespace directories
	WAL         string // the target of the new pg_wal link; empty if pg_wal is not a link
	Tablespaces []tablespaceMove
	Needs       []SpaceNeed

	OldLocations  map[string]string // the existing locations, by "pg_wal" or tablespace OID
	TablespaceMap map[string]string // see Config.TablespaceMap
	DeletesOld    bool              // the old data directory is deleted before the copy is built
}

// CloneSuffix is appended to the name of the data directory while a clone is built.
const CloneSuffix = ".clone"

// tablespaceMove maps the location of a tablespace on the source server to its new local directory.
type tablespaceMove struct{ from, To string }

// SpaceNeed is the number of bytes that the data, the WAL or a tablespace needs on the file system that holds Dir.
type SpaceNeed struct {
	Dir  string
	Size int64
}

// PlanLayout chooses the directories for a new data directory with the size and tablespaces of src. A tablespace that
// this node does not have yet gets the location that it has on the source server.
func (d *Dir) PlanLayout(src Footprint) (Layout, error) {
	p, err := d.Locate()
	if err != nil {
		return Layout{}, err
	}
	old, err := d.ListExternalDirs(p.Path)
	if err != nil {
		return Layout{}, err
	}
	rec, err := d.State.Read()
	if err != nil {
		return Layout{}, err
	}
	at := map[string]string{}
	if rec.Unfinished != nil {
		maps.Copy(at, rec.Unfinished.ExternalLocations)
	}
	for _, o := range old {
		at[filepath.Base(o.Link)] = ConfiguredLocation(o.Dir)
	}
	walLocation := filepath.Dir(p.Path)
	l := Layout{
		Location: p, Dir: p.Path + CloneSuffix, Stamp: host.Timestamp(time.Now()), OldLocations: at,
		TablespaceMap: d.Host.TablespaceMap, Needs: []SpaceNeed{{walLocation, src.Size}},
	}
	if dir := cmp.Or(d.Host.WALDir, at[host.WALDirName]); dir != "" {
		l.WAL, walLocation = ManagedDirFor(dir, "wal", l.Stamp), dir
	}
	l.Needs = append(l.Needs, SpaceNeed{walLocation, backupHeadroom + src.WALSize})
	if err := d.checkOutside(p, host.WALDirName, l.WAL); err != nil {
		return Layout{}, err
	}
	for _, s := range src.Tablespaces {
		dir, err := d.PlanTablespaceDir(l, s.OID, s.Path)
		if err != nil {
			return Layout{}, err
		}
		l.Tablespaces = append(l.Tablespaces, tablespaceMove{s.Path, dir})
		l.Needs = append(l.Needs, SpaceNeed{filepath.Dir(dir), s.Size})
	}
	return l, nil
}

// PlanTablespaceDir returns the new local directory for a tablespace, given its OID and its location on the source
// server. It refuses a location inside the data directory.
func (d *Dir) PlanTablespaceDir(l Layout, oid, location string) (string, error) {
	dir := cmp.Or(l.OldLocations[oid], ConfiguredLocation(location))
	dir = ManagedDirFor(cmp.Or(l.MappedLocation(dir), dir), oid, l.Stamp)
	return dir, d.checkOutside(l.Location, oid, dir)
}

// AnyLocation is the key in a tablespace map that stands for all locations.
const AnyLocation = "*"

// MappedLocation returns the location that the tablespace map has for another one, or "".
func (l Layout) MappedLocation(location string) string {
	return cmp.Or(l.TablespaceMap[location], l.TablespaceMap[AnyLocation])
}

// Dirs returns the layout's new directories: first the data directory, then those for the WAL and the tablespaces.
func (l Layout) Dirs() []string {
	out := []string{l.Dir}
	if l.WAL != "" {
		out = append(out, l.WAL)
	}
	for _, s := range l.Tablespaces {
		out = append(out, s.To)
	}
	return out
}

// BaseBackupArgs returns the options that make pg_basebackup use the layout.
func (l Layout) BaseBackupArgs() (out []string) {
	if l.WAL != "" {
		out = append(out, "--waldir="+l.WAL)
	}
	quote := func(path string) string { return strings.ReplaceAll(path, "=", `\=`) }
	for _, s := range l.Tablespaces {
		out = append(out, "--tablespace-mapping="+quote(s.from)+"="+quote(s.To))
	}
	return out
}

// checkLayout returns an error if the directories of the layout could not be created. It changes nothing.
func (d *Dir) checkLayout(l Layout) error {
	if err := d.CheckReplaceable(l.Location); err != nil {
		return err
	}
	for _, dir := range l.Dirs()[1:] {
		if err := d.Host.Account.Do(func() error { return probeWritable(filepath.Dir(dir)) }); err != nil {
			return message.Errorf("could not create a directory for the clone in %s: %w;"+
				"\nHINT: create or mount the parent directory, and make %s its owner",
				filepath.Dir(dir), err, d.Host.Account.Name)
		}
	}
	return nil
}

// DiskUsage compares the space that a clone or a restore needs on one file system with the free space there.
type DiskUsage struct {
	dir        string // a directory on the file system
	Free, Need int64  // bytes
}

// sumPerDisk adds up the needed bytes for each file system, and looks up its free space.
func (d *Dir) sumPerDisk(needs []SpaceNeed) ([]DiskUsage, error) {
	var out []DiskUsage
	index := map[uint64]int{}
	for _, n := range needs {
		var dev uint64
		var free int64
		err := d.Host.Account.Do(func() (err error) {
			dev, free, err = statDisk(n.Dir)
			return err
		})
		if err != nil {
			return nil, err
		}
		i, ok := index[dev]
		if !ok {
			i = len(out)
			index[dev], out = i, append(out, DiskUsage{dir: n.Dir, Free: free})
		}
		out[i].Need += n.Size
	}
	return out, nil
}

// statDisk returns the device and the free bytes of the file system of dir, or of its nearest ancestor that exists.
func statDisk(dir string) (dev uint64, free int64, err error) {
	for {
		var st unix.Stat_t
		var fsys unix.Statfs_t
		err := unix.Stat(dir, &st)
		if errors.Is(err, fs.ErrNotExist) && dir != "/" {
			dir = filepath.Dir(dir)
			continue
		}
		if err == nil {
			err = unix.Statfs(dir, &fsys)
		}
		if err != nil {
			return 0, 0, fmt.Errorf("could not determine the free disk space in %s: %w", dir, err)
		}
		return st.Dev, int64(fsys.Bavail) * fsys.Bsize, nil
	}
}

// DeletePolicy says whether a clone deletes the existing data directory before it begins to copy.
type DeletePolicy int

// These are the values of DeletePolicy.
const (
	KeepOld        DeletePolicy = iota
	DeleteIfNoRoom              // delete the old data only if the clone does not fit next to it
	DeleteFirst
)

// PlanClone chooses the directories for a clone, and decides by the policy whether the old data is deleted first.
func (d *Dir) PlanClone(ctx context.Context, src Footprint, policy DeletePolicy) (Layout, error) {
	l, err := d.PlanLayout(src)
	if err != nil || policy == KeepOld || !d.Host.HasData() {
		return l, err
	}
	if _, fitErr := d.CheckFits(l); policy == DeleteIfNoRoom && !errors.Is(fitErr, ErrNoRoom) {
		return l, nil
	}
	old, err := d.ListExternalDirs(l.Location.Path)
	l.DeletesOld = true
	for _, o := range append(old, ExternalDir{Dir: l.Location.Path}) {
		l.Needs = append(l.Needs, SpaceNeed{o.Dir, -d.SizeOf(ctx, o.Dir)})
	}
	return l, err
}

// SizeOf estimates the total size in bytes of the files below dirs. It skips unreadable entries, and the subdirectories
// that Matriarch has created for the WAL and tablespaces of other data directories.
func (d *Dir) SizeOf(ctx context.Context, dirs ...string) (size int64) {
	for _, dir := range dirs {
		entries, _ := d.Host.Account.ReadDir(dir)
		_ = d.Host.Account.Do(func() error { // never fails
			for _, e := range entries {
				if info, err := e.Info(); err == nil && info.Mode().IsRegular() {
					size += info.Size()
				}
			}
			return nil
		})
		for _, e := range entries {
			if e.Type() == fs.ModeDir && !IsManagedDir(e.Name()) && ctx.Err() == nil {
				size += d.SizeOf(ctx, filepath.Join(dir, e.Name()))
			}
		}
	}
	return size
}

// PlanRestore chooses the directories for restoring a backup of the given size in bytes, and returns ErrNoRoom if the
// backup and walSize bytes of WAL do not fit. It assumes that each tablespace in the backup is as large as it is now.
func (d *Dir) PlanRestore(ctx context.Context, size, walSize int64) (Layout, error) {
	old, err := d.ListExternalDirs(d.Host.DataDir)
	if err != nil {
		return Layout{}, err
	}
	now := Footprint{Size: size, WALSize: walSize}
	for _, o := range old {
		if oid := filepath.Base(o.Link); oid != host.WALDirName {
			t := Tablespace{OID: oid, Path: o.Dir, Size: min(now.Size, d.SizeOf(ctx, o.Dir))}
			now.Tablespaces, now.Size = append(now.Tablespaces, t), now.Size-t.Size
		}
	}
	l, err := d.PlanLayout(now)
	if err != nil {
		return l, err
	}
	l.Dir = l.Location.Path + RestoreSuffix
	disks, err := d.sumPerDisk(l.Needs)
	for _, usage := range disks {
		if usage.Free < usage.Need {
			return l, fmt.Errorf("%w on the disk of %s: the restore needs %d MB, but only %d MB are free",
				ErrNoRoom, usage.dir, usage.Need>>20, usage.Free>>20)
		}
	}
	return l, err
}

// RestoreSuffix is appended to the path of the data directory to name the directory in which a restore is built.
const RestoreSuffix = ".restore"

// RestoreDir returns the path of the directory in which a point-in-time restore is built. It need not exist.
func (d *Dir) RestoreDir() (string, error) {
	p, err := d.Locate()
	return p.Path + RestoreSuffix, err
}

// FreeBytes returns the free space on the file system of dir.
func FreeBytes(dir string) (int64, error) {
	_, free, err := statDisk(dir)
	return free, err
}

// backupHeadroom is the extra disk space, in bytes, for the WAL and the data that are written during a base backup.
const backupHeadroom = 64 << 20

// WatchUnpack periodically calls report with the total size in bytes of the directories into which a backup is being
// restored. It does so until the caller calls stop. Measuring the directories shows progress with any backup tool.
func (d *Dir) WatchUnpack(
	ctx context.Context, dir string, tablespaceDirs map[string]string, report func(size int64),
) (stop func()) {
	dirs := slices.AppendSeq([]string{dir}, maps.Values(tablespaceDirs))
	return PollUntilStopped(ctx, func(ctx context.Context) {
		if size := d.SizeOf(ctx, dirs...); ctx.Err() == nil {
			report(size)
		}
	})
}

// PollUntilStopped calls check in a goroutine about once per second, and less often if check is slow. The returned
// function stops the goroutine and waits for it.
func PollUntilStopped(ctx context.Context, check func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for ctx.Err() == nil {
			began := time.Now()
			check(ctx)
			poll.Sleep(ctx, time.Second+10*time.Since(began))
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}
