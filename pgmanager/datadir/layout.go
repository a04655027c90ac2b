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

// Tablespace is one that lies outside of the source's data directory.
type Tablespace struct {
	OID  string
	Path string
	Size int64 // bytes
}

// Layout says where a clone is made: as the data directory that it will replace lies, each part on the disk that the operator chose for it.
type Layout struct {
	Place  Place
	Dir    string           // the new data directory, beside the old one
	Stamp  string           // names all that belongs to it
	WAL    string           // folder for its log; empty: inside
	Spaces []tablespaceMove // tablespaces
	Needs  []SpaceNeed

	Places        map[string]string // where the old directory has pg_wal, and its tablespaces by OID
	TablespaceMap map[string]string // see Config.TablespaceMap
	DeletesOld    bool              // the old directory goes first
}

// CloneSuffix lies beside the data directory.
const CloneSuffix = ".clone"

// tablespaceMove is a tablespace of the source's, and its folder here.
type tablespaceMove struct{ from, To string }

// SpaceNeed is how many bytes one part takes on the disk of a folder.
type SpaceNeed struct {
	Dir  string
	Size int64
}

// PlanLayout lays out a clone of src. A tablespace that this node does not have yet lies where the source has it.
func (d *Dir) PlanLayout(src Footprint) (Layout, error) {
	p, err := d.Locate()
	if err != nil {
		return Layout{}, err
	}
	old, err := d.ListParts(p.Path)
	if err != nil {
		return Layout{}, err
	}
	rec, err := d.state.Read()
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
	l := Layout{Place: p, Dir: p.Path + CloneSuffix, Stamp: host.Timestamp(time.Now()), Places: at, TablespaceMap: d.host.TablespaceMap}
	l.Needs = []SpaceNeed{{filepath.Dir(p.Path), src.Size}}
	log := filepath.Dir(p.Path)
	if dir := cmp.Or(d.host.WALDir, at[host.WALDirName]); dir != "" {
		l.WAL, log = ManagedDirFor(dir, "wal", l.Stamp), dir
	}
	l.Needs = append(l.Needs, SpaceNeed{log, backupSlack})
	for _, s := range src.Tablespaces {
		dir := l.TablespaceDir(s.OID, s.Path)
		l.Spaces = append(l.Spaces, tablespaceMove{s.Path, dir})
		l.Needs = append(l.Needs, SpaceNeed{filepath.Dir(dir), s.Size})
	}
	return l, nil
}

// TablespaceDir names the new folder of a tablespace that the source has at location.
func (l Layout) TablespaceDir(oid, location string) string {
	dir := cmp.Or(l.Places[oid], ConfiguredLocation(location))
	return ManagedDirFor(cmp.Or(l.TablespaceMap[dir], dir), oid, l.Stamp)
}

// Dirs are all that the clone makes.
func (l Layout) Dirs() []string {
	out := []string{l.Dir}
	if l.WAL != "" {
		out = append(out, l.WAL)
	}
	for _, s := range l.Spaces {
		out = append(out, s.To)
	}
	return out
}

// BaseBackupArgs tells pg_basebackup.
func (l Layout) BaseBackupArgs() (out []string) {
	if l.WAL != "" {
		out = append(out, "--waldir="+l.WAL)
	}
	quote := func(path string) string { return strings.ReplaceAll(path, "=", `\=`) }
	for _, s := range l.Spaces {
		out = append(out, "--tablespace-mapping="+quote(s.from)+"="+quote(s.To))
	}
	return out
}

// checkLayout reports why a clone could not be made so. It changes nothing.
func (d *Dir) checkLayout(l Layout) error {
	if err := d.CheckReplaceable(l.Place); err != nil {
		return err
	}
	for _, dir := range l.Dirs()[1:] {
		if err := d.host.Account.Do(func() error { return probeWritable(filepath.Dir(dir)) }); err != nil {
			return fmt.Errorf("make a directory for the clone in %s: %w: mount or make it, and let it belong to %s", filepath.Dir(dir), err, d.host.Account.Name)
		}
	}
	return nil
}

// DiskUsage is what a clone takes of one file system.
type DiskUsage struct {
	dir        string // one folder on it
	Free, Need int64  // bytes
}

// sumPerDisk adds up what lies on the same one.
func (d *Dir) sumPerDisk(needs []SpaceNeed) ([]DiskUsage, error) {
	var out []DiskUsage
	index := map[uint64]int{}
	for _, n := range needs {
		var dev uint64
		var free int64
		err := d.host.Account.Do(func() (err error) {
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

// statDisk tells which file system a folder, or the first above it that is there, is on, and how many bytes are free.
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

// The choices.
const (
	KeepOld       OneCopy = iota
	DeleteIfShort         // where both do not fit
	DeleteFirst
)

// PlanClone lays out a clone, and decides whether the old data goes first.
func (d *Dir) PlanClone(ctx context.Context, src Footprint, one OneCopy) (Layout, error) {
	l, err := d.PlanLayout(src)
	if err != nil || one == KeepOld || !d.host.HasData() {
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

// SizeOf adds up the files in some folders, without those of other copies. It is an estimate: what cannot be read does not count.
func (d *Dir) SizeOf(ctx context.Context, dirs ...string) (size int64) {
	for _, dir := range dirs {
		entries, _ := d.host.Account.ReadDir(dir)
		_ = d.host.Account.Do(func() error { // never fails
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

// PlanRestore lays it out as the data directory lies, and reports whether there is room. Tablespaces count with their present size.
func (d *Dir) PlanRestore(ctx context.Context, size int64) (Layout, error) {
	var now Footprint
	old, err := d.ListParts(d.host.DataDir)
	if err != nil {
		return Layout{}, err
	}
	now.Size = size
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
			return l, fmt.Errorf("%w on the disk of %s: it takes %d MB there, %d MB are free: make room", ErrNoRoom, usage.dir, usage.Need>>20, usage.Free>>20)
		}
	}
	return l, err
}

// RestoreSuffix lies beside the data directory.
const RestoreSuffix = ".restore"

func FreeBytes(dir string) (int64, error) {
	_, free, err := statDisk(dir)
	return free, err
}

// backupSlack is what a base backup takes beside the tables: the log meanwhile, and what is written until it ends.
const backupSlack = 64 << 20

// WatchUnpack reports the size of the folders into which a tool restores a backup, until stop has returned. So it works with any tool.
func (d *Dir) WatchUnpack(ctx context.Context, dir string, spaces map[string]string, report func(size int64)) (stop func()) {
	dirs := slices.AppendSeq([]string{dir}, maps.Values(spaces))
	return PollUntilStopped(ctx, func(ctx context.Context) {
		if size := d.SizeOf(ctx, dirs...); ctx.Err() == nil {
			report(size)
		}
	})
}

// PollUntilStopped calls look every second until stop has returned; less often if looking takes long, as it does with many files.
func PollUntilStopped(ctx context.Context, look func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for ctx.Err() == nil {
			began := time.Now()
			look(ctx)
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
