package backup

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// damagedPage checks that a backup which reads a page with a wrong checksum is not usable, and names the file.
func damagedPage(s *site) {
	const file = "base/1/1255" // The catalog pg_proc of template1, which no session reads.
	s.Stop(syscall.SIGINT)
	s.Must("pg_checksums", "--enable", "--no-sync", "-D", s.Data())
	f, err := os.OpenFile(filepath.Join(s.Data(), file), os.O_WRONLY, 0)
	s.must(err)
	_, err = f.WriteAt([]byte("damage"), 8000)
	s.must(errors.Join(err, f.Close()))
	s.Start()

	before, err := s.List(s.ctx())
	s.must(err)
	created := s.Create(s.ctx(), true, nil)
	after, err := s.List(s.ctx())
	s.must(err)
	if errors.Is(created, ErrChecksums) && strings.Contains(created.Error(), file) && len(after) == len(before) {
		return
	}
	namesFile := func(b Backup) bool { return strings.Contains(b.Failed, file) }
	if created != nil || !slices.ContainsFunc(after, namesFile) {
		s.t.Errorf("error %v, backups %+v; want ErrChecksums or a failed backup that names %s", created, after, file)
	}
}
