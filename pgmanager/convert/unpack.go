package convert

import (
	"archive/tar"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"

	"matriarch/internal/util/durable"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
)

// unpacker builds a standby's data directory of the new version from a delta and the standby's old directory. It
// changes no file of the old directory. It takes no symbolic link from the delta and overwrites nothing, so a path in
// the delta cannot lead elsewhere. Its methods need the rights of PostgreSQL's account.
type unpacker struct {
	oldDir, newDir string
	walDir         string // the target of the new pg_wal link; empty if pg_wal is not a link
	major          int    // the new version

	dirMode fs.FileMode // as in the old directory, which may allow group access
}

// unpack fills the empty new directory. It does not sync the files.
func (u *unpacker) unpack(ctx context.Context, delta io.Reader) error {
	if err := u.begin(); err != nil {
		return err
	}
	decompressed, err := gzip.NewReader(delta)
	if err != nil {
		return err
	}
	for archive := tar.NewReader(decompressed); ; {
		entry, err := archive.Next()
		if errors.Is(err, io.EOF) {
			_, err := io.Copy(io.Discard, decompressed) // The checksum is at the end.
			return err
		}
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		if err := u.addEntry(entry, archive); err != nil {
			return err
		}
	}
}

// begin durably writes PG_VERSION, by which an incomplete directory's files in the tablespaces are found and removed.
func (u *unpacker) begin() error {
	old, err := os.Stat(u.oldDir)
	if err != nil {
		return err
	}
	u.dirMode = 0o700 | old.Mode()&0o050
	version := filepath.Join(u.newDir, "PG_VERSION")
	return errors.Join(host.CreateFile(version, strings.NewReader(strconv.Itoa(u.major)+"\n")),
		os.Chmod(version, u.fileMode()), os.Chmod(u.newDir, u.dirMode), durable.SyncDir(u.newDir))
}

func (u *unpacker) fileMode() fs.FileMode { return u.dirMode & 0o640 }

func (u *unpacker) addEntry(entry *tar.Header, content io.Reader) error {
	name := entry.Name
	if !fs.ValidPath(name) || isOfOtherVersion(name, u.major) {
		return fmt.Errorf("invalid path %q", name)
	}
	to := filepath.Join(u.newDir, name)
	switch {
	case entry.Typeflag == tar.TypeReg:
		return u.createFile(to, content)
	case entry.Typeflag == tar.TypeLink:
		return u.linkRelationFile(entry)
	case entry.Typeflag != tar.TypeDir:
		return fmt.Errorf("path %q has the invalid type %q", name, entry.Typeflag)
	case path.Dir(name) == "pg_tblspc":
		return u.linkTablespace(name)
	case name == host.WALDirName && u.walDir != "":
		// The link comes first, so that the directory is removed with an incomplete data directory.
		return errors.Join(createDurableLink(u.walDir, to), os.MkdirAll(u.walDir, u.dirMode),
			os.Chmod(u.walDir, u.dirMode), durable.SyncDir(filepath.Dir(u.walDir)))
	}
	return u.createDir(to)
}

func (u *unpacker) createDir(dir string) error {
	if err := os.Mkdir(dir, u.dirMode); err != nil {
		return err
	}
	return os.Chmod(dir, u.dirMode) // The umask must not apply.
}

func (u *unpacker) createFile(name string, content io.Reader) error {
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, u.fileMode())
	if err != nil {
		return err
	}
	_, err = io.Copy(file, content)
	return errors.Join(err, file.Chmod(u.fileMode()), file.Close())
}

func createDurableLink(target, link string) error {
	if err := os.Symlink(target, link); err != nil {
		return err
	}
	return errors.Join(durable.SyncDir(filepath.Dir(link)), durable.SyncDir(filepath.Dir(filepath.Dir(link))))
}

// linkTablespace gives the new directory the location that a tablespace has in the old one, as pg_upgrade does. Each
// version has its own subdirectory there.
func (u *unpacker) linkTablespace(name string) error {
	old, to := filepath.Join(u.oldDir, name), filepath.Join(u.newDir, name)
	if info, err := os.Lstat(old); err == nil && info.IsDir() { // See allow_in_place_tablespaces.
		return u.createDir(to)
	}
	location, err := os.Readlink(old)
	if err != nil {
		return err
	}
	entries, err := os.ReadDir(old)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), tablespacePrefix(u.major)) {
			return fmt.Errorf("the tablespace in %s already has the directory %s", location, entry.Name())
		}
	}
	return createDurableLink(location, to) // The directories are siblings, so a relative link fits both.
}

// linkRelationFile links one of the standby's old files into the new directory, if it has the expected size.
//
// A free space map is not WAL-logged, and neither is the extension of a visibility map. The standby's maps may thus
// have any size, or be missing. They describe its own pages, as they did before the upgrade.
func (u *unpacker) linkRelationFile(entry *tar.Header) error {
	from, isFromValid := parseRelationFile(entry.Linkname)
	to, isToValid := parseRelationFile(entry.Name)
	if !isFromValid || !isToValid || from.fork != to.fork || from.segment != to.segment {
		return fmt.Errorf("invalid link from %q to %q", entry.Name, entry.Linkname)
	}
	old := filepath.Join(u.oldDir, from.path)
	info, err := os.Lstat(old)
	switch {
	case err != nil && from.fork != mainFork:
		return errutil.IgnoreNotExist(err)
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return fmt.Errorf("%s is not a regular file", old)
	case from.fork == mainFork:
		if err := checkSize(old, info.Size(), entry.PAXRecords); err != nil {
			return err
		}
	}
	return os.Link(old, filepath.Join(u.newDir, to.path))
}

// checkSize returns an error unless a segment of a main fork has the size that its link in the delta states.
func checkSize(segment string, size int64, records map[string]string) (err error) {
	expected, isExact := records[sizeRecord]
	if !isExact {
		expected = records[usedRecord]
		size, err = measureUsedSize(segment)
	}
	if err == nil && strconv.FormatInt(size, 10) != expected {
		return fmt.Errorf("%s has %d bytes of data, but the primary's file had %s", segment, size, expected)
	}
	return err
}
