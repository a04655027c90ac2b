package datadir

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// DigestFiles returns a digest of the names, sizes and change times of the stopped server's files, including its WAL
// and tablespaces. It reads no file, and syncs the file systems, so that a power failure alone does not alter the
// digest.
//
// A file system stores the change time together with the creation, truncation or growth of a file. After a power
// failure, the digest can therefore miss only blocks that were overwritten in place.
func (d *Dir) DigestFiles() (string, error) {
	digest := sha256.New()
	err := d.Host.Account.Do(func() error {
		tablespaces, err := os.ReadDir(d.Host.DataPath("pg_tblspc"))
		if err != nil {
			return err
		}
		roots := []string{d.Host.DataDir, d.Host.WALPath()}
		for _, t := range tablespaces {
			if t.Type() == fs.ModeSymlink {
				roots = append(roots, d.Host.DataPath("pg_tblspc", t.Name()))
			}
		}
		for _, root := range roots {
			if err := describeFiles(digest, root+"/"); err != nil { // The slash follows a symbolic link.
				return err
			}
		}
		return nil
	})
	if err != nil {
		return "", fmt.Errorf("could not list the files of the data directory: %w", err)
	}
	return hex.EncodeToString(digest.Sum(nil)), nil
}

// describeFiles syncs the file system of root, and writes a line for each entry below root. It omits the hidden files
// and the archive status, which the agent changes even while the server is stopped.
func describeFiles(w io.Writer, root string) error {
	dir, err := os.Open(root)
	if err != nil {
		return err
	}
	if err := errors.Join(unix.Syncfs(int(dir.Fd())), dir.Close()); err != nil {
		return err
	}
	return filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		isHidden := path != root && strings.HasPrefix(entry.Name(), ".")
		if isHidden || filepath.Base(filepath.Dir(path)) == "archive_status" {
			return nil
		}
		var st unix.Stat_t
		if entry.Type().IsRegular() {
			err = unix.Lstat(path, &st)
		}
		fmt.Fprintf(w, "%q %d %d\n", path, st.Size, st.Ctim.Nano())
		return err
	})
}
