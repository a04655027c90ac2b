package convert

import (
	"archive/tar"
	"bufio"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/durable"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/internal/errutil"
)

// The delta describes a converted data directory, before its first start, in terms of the old one. It is a compressed
// tar archive. A relation that has not changed since the old version's shutdown checkpoint appears as hard links to its
// old paths. Every other file appears with its content. A standby that has replayed that checkpoint builds its own
// directory of the new version from the delta (design/backups.md#relinking-the-standbys).

const (
	deltaSuffix = ".upgrade-delta" // names the directory, next to the data directory, that has the delta
	deltaName   = "delta.tar.gz"
)

// A link to a segment of a main fork has one of these PAX records. Both are in bytes.
const (
	sizeRecord = "MATRIARCH.size" // the size of a segment that is followed by another used one
	usedRecord = "MATRIARCH.used" // the result of measureUsedSize for the last used segment
)

// deltaChunkSize is the most that ReadDelta returns, in bytes.
const deltaChunkSize = 1 << 20

// fileVersion identifies a file and its content. Any write gives the file another version.
type fileVersion struct {
	device, inode  uint64
	size, modified int64
}

func versionOf(info fs.FileInfo) fileVersion {
	stat := info.Sys().(*syscall.Stat_t)
	return fileVersion{stat.Dev, stat.Ino, info.Size(), info.ModTime().UnixNano()}
}

// inventory maps the files of a stopped server's relations to their paths within its data directory.
type inventory map[fileVersion]string

// listDatabaseDirs returns the paths, within a data directory, of each database's directory in each tablespace.
func listDatabaseDirs(dir string, major int) []string {
	inBase, _ := fs.Glob(os.DirFS(dir), "base/[0-9]*") // Only a bad pattern is an error.
	inTablespaces, _ := fs.Glob(os.DirFS(dir), "pg_tblspc/*/"+tablespacePrefix(major)+"*/[0-9]*")
	return append(inBase, inTablespaces...)
}

// tablespacePrefix returns the beginning of the name of a major version's subdirectory in a tablespace.
func tablespacePrefix(major int) string { return fmt.Sprintf("PG_%d_", major) }

// takeInventory lists the relations' files in a stopped server's data directory. It returns only when the file system
// would give the next write a later time than any of these files has.
func takeInventory(ctx context.Context, dir string, major int) (inventory, error) {
	files := inventory{}
	var newest time.Time
	for _, database := range listDatabaseDirs(dir, major) {
		entries, err := os.ReadDir(filepath.Join(dir, database))
		if err != nil {
			return nil, err
		}
		for _, entry := range entries {
			name := path.Join(database, entry.Name())
			if _, isRelation := parseRelationFile(name); !isRelation {
				continue
			}
			info, err := os.Stat(filepath.Join(dir, name))
			if err != nil {
				return nil, err
			}
			files[versionOf(info)] = name
			if info.ModTime().After(newest) {
				newest = info.ModTime()
			}
		}
	}
	resolution := 20 * time.Millisecond
	if newest.Nanosecond() == 0 {
		resolution = 2 * time.Second
	}
	poll.Sleep(ctx, min(resolution, time.Until(newest.Add(resolution))))
	return files, ctx.Err()
}

// takeInventory lists the relations' files in the old data directory.
func (w *workspace) takeInventory(ctx context.Context) (old inventory, err error) {
	err = w.old.Account.Do(func() (err error) {
		old, err = takeInventory(ctx, w.old.DataDir, w.old.Tools().Version.Major())
		return err
	})
	return old, errutil.Wrap(err, "could not list the files of the relations")
}

// deltaWriter writes the delta of a converted data directory. Its methods need the rights of PostgreSQL's account.
type deltaWriter struct {
	dir     string
	major   int
	old     inventory // from before the conversion
	archive *tar.Writer
}

// writeDelta writes the delta of the converted data directory dir, which has the given major version.
func writeDelta(ctx context.Context, to io.Writer, dir string, major int, old inventory) error {
	buffered := bufio.NewWriterSize(to, deltaChunkSize)
	compressed, _ := gzip.NewWriterLevel(buffered, gzip.BestSpeed) // The level is valid.
	w := deltaWriter{dir: dir, major: major, old: old, archive: tar.NewWriter(compressed)}
	if err := w.addContents(ctx, "."); err != nil {
		return err
	}
	return errors.Join(w.archive.Close(), compressed.Close(), buffered.Flush())
}

// isOmitted reports whether a path in the converted directory does not belong in the delta. A standby writes
// PG_VERSION itself, and gets its replication slots later. A tablespace also has the files of other versions.
func (w deltaWriter) isOmitted(name string) bool {
	return name == "PG_VERSION" || name == reportDir || strings.HasPrefix(name, "postmaster.") ||
		path.Dir(name) == "pg_replslot" || isOfOtherVersion(name, w.major)
}

// isOfOtherVersion reports whether a path leads into a tablespace, but not into the given version's subdirectory.
func isOfOtherVersion(name string, major int) bool {
	parts := strings.Split(name, "/")
	return parts[0] == "pg_tblspc" && len(parts) > 2 && !strings.HasPrefix(parts[2], tablespacePrefix(major))
}

// addContents adds everything below a directory. It follows symbolic links, because each host has its own.
func (w deltaWriter) addContents(ctx context.Context, dir string) error {
	entries, err := os.ReadDir(filepath.Join(w.dir, dir))
	if err != nil {
		return err
	}
	relations := map[string][]relationFile{}
	for _, entry := range entries {
		name := path.Join(dir, entry.Name())
		if w.isOmitted(name) {
			continue
		}
		info, err := os.Stat(filepath.Join(w.dir, name))
		file, isRelation := parseRelationFile(name)
		switch {
		case err != nil:
		case info.IsDir():
			err = errors.Join(w.archive.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: name}),
				w.addContents(ctx, name))
		case isRelation:
			file.version = versionOf(info)
			relations[file.relation] = append(relations[file.relation], file)
		default:
			err = w.addFile(name, info.Size())
		}
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
	}
	for _, relation := range slices.Sorted(maps.Keys(relations)) {
		if err := cmp.Or(w.addRelation(relations[relation]), ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

// addRelation adds all files of a relation in the same way, because a visibility map fits only its own host's pages.
// Of an unlogged relation, it adds only the init fork, as pg_basebackup does.
func (w deltaWriter) addRelation(files []relationFile) error {
	if i := slices.IndexFunc(files, func(f relationFile) bool { return f.fork == initFork }); i >= 0 {
		return w.addFile(files[i].path, files[i].version.size)
	}
	if !slices.ContainsFunc(files, func(f relationFile) bool { return w.old[f.version] == "" }) {
		return w.addLinks(files)
	}
	for _, f := range files {
		if err := w.addFile(f.path, f.version.size); err != nil {
			return err
		}
	}
	return nil
}

// addLinks adds the files of an unchanged relation. It omits the unused segments at the end of the main fork.
func (w deltaWriter) addLinks(files []relationFile) error {
	slices.SortFunc(files, func(a, b relationFile) int { return cmp.Compare(b.segment, a.segment) })
	isLastSegmentAdded := false
	for _, f := range files {
		link := &tar.Header{Typeflag: tar.TypeLink, Name: f.path, Linkname: w.old[f.version]}
		switch {
		case f.fork != mainFork:
		case isLastSegmentAdded:
			link.PAXRecords = map[string]string{sizeRecord: strconv.FormatInt(f.version.size, 10)}
		default:
			used, err := measureUsedSize(filepath.Join(w.dir, f.path))
			if err != nil {
				return err
			}
			if used == 0 && f.segment > 0 {
				continue
			}
			link.PAXRecords = map[string]string{usedRecord: strconv.FormatInt(used, 10)}
			isLastSegmentAdded = true
		}
		if err := w.archive.WriteHeader(link); err != nil {
			return err
		}
	}
	return nil
}

func (w deltaWriter) addFile(name string, size int64) error {
	file, err := os.Open(filepath.Join(w.dir, name))
	if err != nil {
		return err
	}
	defer file.Close()
	if err := w.archive.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: name, Size: size}); err != nil {
		return err
	}
	_, err = io.Copy(w.archive, file)
	return err
}

// saveDelta durably stores the delta of the converted directory, which must not run before it is installed.
func (c *Converter) saveDelta(ctx context.Context, w *workspace, old inventory) error {
	dir := strings.TrimSuffix(w.newDir, targetSuffix) + deltaSuffix
	if err := c.Data.CreateSibling(dir); err != nil {
		return err
	}
	return c.Host.Account.Do(func() error {
		file, err := os.OpenFile(filepath.Join(dir, deltaName), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		err = writeDelta(ctx, file, w.newDir, w.next.Tools().Version.Major(), old)
		return errors.Join(err, file.Sync(), file.Close(), durable.SyncDir(dir))
	})
}

// ReadDelta returns the part of the last conversion's delta that begins at offset. The result is empty at the end.
func (c *Converter) ReadDelta(offset int64) ([]byte, error) {
	p, err := c.Data.Locate()
	if err != nil {
		return nil, err
	}
	file, err := c.Host.Account.Open(filepath.Join(p.Path+deltaSuffix, deltaName))
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return io.ReadAll(io.NewSectionReader(file, offset, deltaChunkSize))
}

// RemoveDelta removes the delta of the last conversion, if there is one.
func (c *Converter) RemoveDelta() error {
	p, err := c.Data.Locate()
	if err != nil || !c.Host.Exists(p.Path+deltaSuffix) {
		return err
	}
	return errutil.Wrap(c.Data.RemoveSibling(p, p.Path+deltaSuffix), "could not remove %s", p.Path+deltaSuffix)
}

// convertWithDelta converts the retired old directory, and saves the delta if that directory is exactly at the given
// shutdown checkpoint. Only a standby that converts its own data can be elsewhere. Such a standby may have the last
// copy of the data, so its conversion succeeds even without a delta.
func (c *Converter) convertWithDelta(
	ctx context.Context, w *workspace, shutdown *fsm.CleanShutdown, convert func() error,
) error {
	control, err := w.old.ControlData(ctx)
	if err != nil {
		return err
	}
	if shutdown == nil || control.Checkpoint != shutdown.LSN {
		return errors.Join(c.RemoveDelta(), convert())
	}
	old, err := w.takeInventory(ctx)
	if err != nil {
		return err
	}
	if err := convert(); err != nil {
		return err
	}
	err = errutil.Wrap(c.saveDelta(ctx, w, old), "could not save the new catalogs for the standbys")
	if err != nil && isStandby(control) {
		c.Host.Log.Warn("the other standbys will be cloned", "error", err)
		return c.RemoveDelta()
	}
	return err
}
