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

	"matriarch/pgmanager/host"
)

// Footprint is the disk space that a copy of a server takes.
type Footprint struct {
	Size        int64 // in bytes, without the WAL and the tablespaces
	Tablespaces []Tablespace
}

// Tablespace is a tablespace outside of the data directory.
type Tablespace struct {
	OID  string
	Path string
	Size int64 // bytes
}

// Layout says where a new copy is built. It follows the data directory, so that each part stays on the disk that the
// operator has chosen.
type Layout struct {
	Place       Place
	Dir         string // the new data directory, beside the old one
	Stamp       string // is part of the names of its directories
	WAL         string // the directory for its pg_wal; empty if pg_wal is not a link
	Tablespaces []tablespaceMove
	Needs       []SpaceNeed

	Places        map[string]string // the old locations of pg_wal and, by OID, of the tablespaces
	TablespaceMap map[string]string // see Config.TablespaceMap
	DeletesOld    bool              // the old data directory is deleted before the copy is built
}

// CloneSuffix is appended to the name of the data directory while a clone is built.
const CloneSuffix = ".clone"

// tablespaceMove maps the location of a tablespace on the source to its directory here.
type tablespaceMove struct{ from, To string }

// SpaceNeed is the number of bytes that one part needs on the file system of a directory.
type SpaceNeed struct {
	Dir  string
	Size int64
}

// PlanLayout lays out a copy of src. A tablespace that is new to this node gets the location that it has on the source.
func (d *Dir) PlanLayout(src Footprint) (Layout, error) {
	p, err := d.Locate()
	if err != nil {
		return Layout{}, err
	}
	old, err := d.ListParts(p.Path)
	if err != nil {
		return Layout{}, err
	}
	rec, err := d.State.Read()
	if err != nil {
		return Layout{}, err
	}
	at := map[string]string{}
	if rec.Unfinished != nil {
		maps.Copy(at, rec.Unfinished.Places)
	}
	for _, o := range old {
		at[filepath.Base(o.Link)] = ConfiguredLocation(o.Dir)
	}
	walLocation := filepath.Dir(p.Path)
	l := Layout{
		Place: p, Dir: p.Path + CloneSuffix, Stamp: host.Timestamp(time.Now()), Places: at,
		TablespaceMap: d.Host.TablespaceMap, Needs: []SpaceNeed{{walLocation, src.Size}},
	}
	if dir := cmp.Or(d.Host.WALDir, at[host.WALDirName]); dir != "" {
		l.WAL, walLocation = ManagedDirFor(dir, "wal", l.Stamp), dir
	}
	l.Needs = append(l.Needs, SpaceNeed{walLocation, backupSlack})
	for _, s := range src.Tablespaces {
		dir := l.TablespaceDir(s.OID, s.Path)
		l.Tablespaces = append(l.Tablespaces, tablespaceMove{s.Path, dir})
		l.Needs = append(l.Needs, SpaceNeed{filepath.Dir(dir), s.Size})
	}
	return l, nil
}

// TablespaceDir returns the new directory of a tablespace that the source has at location.
func (l Layout) TablespaceDir(oid, location string) string {
	dir := cmp.Or(l.Places[oid], ConfiguredLocation(location))
	return ManagedDirFor(cmp.Or(l.TablespaceMap[dir], dir), oid, l.Stamp)
}

// Dirs returns all directories of the copy, beginning with its data directory.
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
	if err := d.CheckReplaceable(l.Place); err != nil {
		return err
	}
	for _, dir := range l.Dirs()[1:] {
		if err := d.Host.Account.Do(func() error { return probeWritable(filepath.Dir(dir)) }); err != nil {
			return fmt.Errorf("make a directory for the clone in %s: %w: mount or make it, and let it belong to %s",
				filepath.Dir(dir), err, d.Host.Account.Name)
		}
	}
	return nil
}

// DiskUsage is the space that a copy needs on one file system.
type DiskUsage struct {
	dir        string // a directory on the file system
	Free, Need int64  // bytes
}

// sumPerDisk adds up the needs on each file system.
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
			return 0, 0, fmt.Errorf("look at the room in %s: %w", dir, err)
		}
		return st.Dev, int64(fsys.Bavail) * fsys.Bsize, nil
	}
}

// OneCopy says whether a clone deletes the data directory before it begins.
type OneCopy int

// These are the values of OneCopy.
const (
	KeepOld       OneCopy = iota
	DeleteIfShort         // delete the old data if both copies do not fit
	DeleteFirst
)

// PlanClone lays out a clone, and decides whether the old data is deleted first.
func (d *Dir) PlanClone(ctx context.Context, src Footprint, one OneCopy) (Layout, error) {
	l, err := d.PlanLayout(src)
	if err != nil || one == KeepOld || !d.Host.HasData() {
		return l, err
	}
	if _, short := d.CheckFits(l); one == DeleteIfShort && !errors.Is(short, ErrNoRoom) {
		return l, nil
	}
	old, err := d.ListParts(l.Place.Path)
	l.DeletesOld = true
	for _, o := range append(old, Part{Dir: l.Place.Path}) {
		l.Needs = append(l.Needs, SpaceNeed{o.Dir, -d.SizeOf(ctx, o.Dir)})
	}
	return l, err
}

// SizeOf estimates the size of the files in some directories. It skips other copies, and whatever it cannot read.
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

// PlanRestore lays out a restored copy of size bytes, and returns ErrNoRoom if it does not fit. Tablespaces count with
// their present size.
func (d *Dir) PlanRestore(ctx context.Context, size int64) (Layout, error) {
	old, err := d.ListParts(d.Host.DataDir)
	if err != nil {
		return Layout{}, err
	}
	now := Footprint{Size: size}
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
	l.Dir = l.Place.Path + RestoreSuffix
	disks, err := d.sumPerDisk(l.Needs)
	for _, usage := range disks {
		if usage.Free < usage.Need {
			return l, fmt.Errorf("%w on the disk of %s: it takes %d MB there, %d MB are free: make room", ErrNoRoom,
				usage.dir, usage.Need>>20, usage.Free>>20)
		}
	}
	return l, err
}

// RestoreSuffix is appended to the name of the data directory for a restored copy.
const RestoreSuffix = ".restore"

// RestoreDir returns the path of the restored copy, which need not exist.
func (d *Dir) RestoreDir() (string, error) {
	p, err := d.Locate()
	return p.Path + RestoreSuffix, err
}

// FreeBytes returns the free space on the file system of dir.
func FreeBytes(dir string) (int64, error) {
	_, free, err := statDisk(dir)
	return free, err
}

// backupSlack is the room for the WAL and the data that are written during a base backup.
const backupSlack = 64 << 20

// WatchUnpack reports the size of the directories into which a backup is restored, until stop has returned. Measuring
// the directories works with every backup tool.
func (d *Dir) WatchUnpack(
	ctx context.Context, dir string, spaces map[string]string, report func(size int64),
) (stop func()) {
	dirs := slices.AppendSeq([]string{dir}, maps.Values(spaces))
	return PollUntilStopped(ctx, func(ctx context.Context) {
		if size := d.SizeOf(ctx, dirs...); ctx.Err() == nil {
			report(size)
		}
	})
}

// PollUntilStopped calls check every second until stop has returned. It calls less often if check is slow.
func PollUntilStopped(ctx context.Context, check func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for ctx.Err() == nil {
			began := time.Now()
			check(ctx)
			select {
			case <-ctx.Done():
			case <-time.After(time.Second + 10*time.Since(began)):
			}
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}
