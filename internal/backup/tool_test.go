package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/pgmanager/pgformat"
	"matriarch/test/harness/full"
	"matriarch/test/harness/pgserver"
)

// contract lists the checks that every backup tool has to pass. Each case builds on the earlier ones.
var contract = []struct {
	name string
	test func(*site)
}{
	{"an unprepared repository returns errors", testUnprepared},
	{"a file is stored once", testPushIsIdempotent},
	{"a push is killed", testKilledPush},
	{"concurrent pushes", testConcurrentPushes},
	{"a repository that cannot be used", testUnusableRepository},
	{"disk is full", testFullDisk},
	{"backups", testCreateBackups},
	{"damage is found", testVerify},
	{"a backup is restored and opened", testRestore},
	{"old backups expire", testExpire},
	{"Barman's compressed backup is not damaged", testCompressedBarmanBackup},
	{"the server's timeouts do not apply", testServerTimeouts},
	{"a damaged page", testDamagedPage},
}

func TestContract(t *testing.T) {
	for _, kind := range kinds {
		t.Run(kind.name, func(t *testing.T) {
			if kind.long {
				full.Only(t)
			}
			for _, program := range kind.needs {
				if _, err := exec.LookPath(program); err != nil {
					t.Skipf("%s is not installed: see deploy/backup/README.md", program)
				}
			}
			t.Parallel()
			s := newSite(t, kind)
			isTooOld := false
			for _, c := range contract {
				if c.name == "backups" && strings.HasPrefix(kind.name, "pgBackRest over ") {
					isTooOld = tooOldForHost(s)
				}
				if why := kind.skips[c.name]; why != "" {
					t.Logf("%s: does not apply: %s", c.name, why)
				} else if isTooOld {
					t.Run(c.name, func(t *testing.T) { t.Skip("a repository host needs pgBackRest 2.55 or later") })
				} else if !t.Run(c.name, func(t *testing.T) { in := *s; in.t = t; c.test(&in) }) {
					return
				}
			}
		})
	}
}

// tooOldForHost reports whether this version of pgBackRest can send only WAL to a repository host. In that case it also
// checks that the error of a backup names the required version.
func tooOldForHost(s *site) bool {
	version, _, err := runProgram(s.ctx(), s.manager.Host, []string{"pgbackrest", "version"}, nil, nil)
	s.must(err)
	if string(version) >= "pgBackRest 2.55" {
		return false
	}
	if err := s.Create(s.ctx(), true, nil); err == nil || !strings.Contains(err.Error(), "2.55 or later") {
		s.t.Errorf("a backup by %s: %v", version, err)
	}
	return true
}

func testUnprepared(s *site) {
	_, err := s.List(s.ctx())
	if err == nil {
		s.t.Error("listing an unprepared repository succeeded")
	}
	err = s.Get(s.ctx(), "000000010000000000000001", s.repository+".got")
	if err == nil || errors.Is(err, ErrMissing) {
		s.t.Errorf("fetching from an unprepared repository returned %v, want an error other than ErrMissing", err)
	}
	for range 2 {
		s.must(s.Prepare(s.ctx()))
	}
	if all, err := s.List(s.ctx()); err != nil || len(all) > 0 {
		s.t.Errorf("%v, %v", all, err)
	}
}

// unusedSegment returns the name of a WAL segment that no backup needs, on a timeline that does not exist.
func unusedSegment(n int) string { return fmt.Sprintf("%08X%016X", 0xA0+n, 1) }

// segmentContent returns the content of one of this server's WAL segments, with the given number of random bytes. More
// random bytes make the segment slower to store.
func (s *site) segmentContent(noise int) string {
	s.t.Helper()
	found, err := filepath.Glob(filepath.Join(s.Data(), "pg_wal", "0000000100000000*"))
	s.must(err)
	b, err := os.ReadFile(found[0])
	s.must(err)
	_, _ = rand.Read(b[8192 : 8192+noise])
	clear(b[8192+noise:])
	return string(b)
}

func (s *site) wantStored(name, want string) {
	s.t.Helper()
	path := s.makeFile("got", "")
	if err := s.Get(s.ctx(), name, path); err != nil {
		s.t.Errorf("%s: %v", name, err)
	} else if b, err := os.ReadFile(path); err != nil || string(b) != want {
		s.t.Errorf("%s has other content, %d bytes: %v", name, len(b), err)
	}
}

func testPushIsIdempotent(s *site) {
	for name, content := range map[string]string{
		unusedSegment(1):   s.segmentContent(1 << 10),
		"000000A1.history": "1\t0/5000000\tno recovery target specified\n",
	} {
		if err := s.Get(s.ctx(), name, s.makeFile("got", "")); !errors.Is(err, ErrMissing) {
			s.t.Errorf("%s before it was stored: %v", name, err)
		}
		path := s.makeFile(name, content)
		for range 2 {
			s.must(s.Push(s.ctx(), name, path))
		}
		if err := s.Push(s.ctx(), name, s.makeFile(name, content[:len(content)-1]+"x")); !errors.Is(err, ErrDiffers) {
			s.t.Errorf("%s with other content: %v", name, err)
		}
		s.wantStored(name, content)
	}
}

func testKilledPush(s *site) {
	for i := range 100 { // Repeat until a push is killed before it finishes.
		name, content := unusedSegment(10+i), s.segmentContent(1000<<10)
		path := s.makeFile(name, content)
		pushed := make(chan error, 1)
		go func() { pushed <- s.Push(s.ctx(), name, path) }()
		var err error
		for working := true; working; {
			select {
			case err = <-pushed:
				working = false
			case <-time.After(time.Millisecond):
				if s.findStored(name) != "" {
					killUsersOf(path)
				}
			}
		}
		if err == nil {
			continue
		}
		if err := s.Get(s.ctx(), name, s.makeFile("got", "")); err != nil && !errors.Is(err, ErrMissing) {
			s.t.Errorf("the repository has a partial file: %v", err)
		}
		s.must(s.pushWithRetries(name, path))
		s.wantStored(name, content)
		return
	}
	s.t.Fatal("every push finished before it could be killed")
}

// pushWithRetries retries a push, as PostgreSQL would, while pgBackRest's repository host is busy with another file.
func (s *site) pushWithRetries(name, path string) error {
	busyCodes := []int{50, 103} // The second means that no repository was usable, as when its host has the lock.
	for ctx := s.ctx(); ; {
		err := s.Push(ctx, name, path)
		exit, hasExited := errors.AsType[*exec.ExitError](err)
		if !hasExited || !slices.Contains(busyCodes, exit.ExitCode()) {
			return err
		}
	}
}

// killUsersOf simulates a crash. It kills the process group of every program that has path among its arguments.
func killUsersOf(path string) {
	found, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, file := range found {
		if b, err := os.ReadFile(file); err == nil && slices.Contains(strings.Split(string(b), "\x00"), path) {
			var pid int
			_, _ = fmt.Sscanf(file, "/proc/%d/", &pid)
			if group, err := syscall.Getpgid(pid); err == nil && group != syscall.Getpgrp() {
				_ = syscall.Kill(-group, syscall.SIGKILL)
			}
		}
	}
}

func testConcurrentPushes(s *site) {
	var all sync.WaitGroup
	content := s.segmentContent(1000 << 10)
	for i := range 4 {
		name := unusedSegment(3 + i/2) // Two goroutines push each name.
		path := s.makeFile(fmt.Sprint(i, "/", name), content)
		all.Go(func() {
			if err := s.pushWithRetries(name, path); err != nil {
				s.t.Error(err)
			}
			if _, err := s.List(s.ctx()); err != nil {
				s.t.Error(err)
			}
		})
	}
	all.Wait()
	s.wantStored(unusedSegment(3), content)
	s.wantStored(unusedSegment(4), content)
}

func testUnusableRepository(s *site) {
	away := s.repository + ".away"
	path := s.makeFile(unusedSegment(6), s.segmentContent(1<<10))
	for name, f := range map[string]struct{ breaks, repairs func() error }{
		"not mounted": {
			//nolint:gosec // The directory holds only test data.
			func() error { return errors.Join(os.Rename(s.repository, away), os.Mkdir(s.repository, 0o755)) },
			func() error { return errors.Join(os.Remove(s.repository), os.Rename(away, s.repository)) },
		},
		"not allowed": {
			//nolint:gosec // A directory needs the execute permission.
			func() error { return errors.Join(os.Chown(s.repository, 0, 0), os.Chmod(s.repository, 0o700)) },
			func() error { return s.chownToPostgres(s.repository) },
		},
	} {
		if os.Geteuid() != 0 && name == "not allowed" {
			s.t.Run(name, func(t *testing.T) { t.Skip("only root can change a directory's owner") })
			continue
		}
		s.must(f.breaks())
		got := s.Get(s.ctx(), unusedSegment(1), s.makeFile("got", ""))
		missing := s.Get(s.ctx(), unusedSegment(99), s.makeFile("got", ""))
		pushed := s.Push(s.ctx(), unusedSegment(6), path)
		_, listed := s.List(s.ctx())
		s.must(f.repairs())
		results := map[string]error{"get": got, "get of a missing file": missing, "push": pushed, "list": listed}
		for what, err := range results {
			if err == nil || errors.Is(err, ErrMissing) || errors.Is(err, ErrDiffers) {
				s.t.Errorf("%s, %s: %v", name, what, err)
			}
		}
	}
	s.must(s.Push(s.ctx(), unusedSegment(6), path))

	stored := s.findStored(unusedSegment(6))
	for _, unreadable := range []string{stored, filepath.Dir(stored)} {
		info, err := os.Stat(unreadable)
		s.must(errors.Join(err, os.Chmod(unreadable, 0)))
		err = s.Get(s.ctx(), unusedSegment(6), s.makeFile("got", ""))
		s.must(os.Chmod(unreadable, info.Mode()))
		require.Error(s.t, err, unreadable)
		require.NotErrorIs(s.t, err, ErrMissing, unreadable)
	}
}

func testFullDisk(s *site) {
	if os.Geteuid() != 0 {
		s.t.Skip("only root can make a small file system")
	}
	small := s.makeDir("small")
	s.must(syscall.Mount("tmpfs", small, "tmpfs", 0, "size=1500k,mode=0777"))
	s.t.Cleanup(func() { _ = syscall.Unmount(small, syscall.MNT_DETACH) })
	tool := s.tool(s.kind.env(s, small))
	s.must(tool.Prepare(s.ctx()))
	s.must(tool.Push(s.ctx(), unusedSegment(1), s.makeFile(unusedSegment(1), s.segmentContent(1000<<10))))
	second := s.makeFile(unusedSegment(2), s.segmentContent(1000<<10))
	if err := tool.Push(s.ctx(), unusedSegment(2), second); err == nil || errors.Is(err, ErrDiffers) {
		s.t.Errorf("a push to a full disk returned %v", err)
	}
	if err := tool.Get(s.ctx(), unusedSegment(2), s.makeFile("got", "")); !errors.Is(err, ErrMissing) {
		s.t.Errorf("the repository has a partial file: %v", err)
	}
	s.must(tool.Get(s.ctx(), unusedSegment(1), s.makeFile("got", "")))
}

func testCreateBackups(s *site) {
	s.sql("CREATE TABLESPACE other LOCATION '"+s.tablespaceDir+"'",
		"CREATE TABLE rows TABLESPACE other AS SELECT generate_series(1, 1000) AS n",
		"ALTER SYSTEM SET work_mem = '5MB'")
	before := time.Now().Add(-time.Second)
	var lines, done, total int64
	s.must(s.Create(s.ctx(), true, func(line string) {
		lines++
		if strings.Contains(line, "backup command") {
			s.t.Errorf("the progress has a line that names no step: %s", line)
		}
		if strings.Contains(line, " kB (") {
			_, _ = fmt.Sscanf(line, "%d/%d kB", &done, &total)
		}
	}))
	if lines < 5 {
		s.t.Errorf("the backup reported only %d lines of progress", lines)
	}
	s.must(s.Create(s.ctx(), false, func(string) {}))
	all, err := s.List(s.ctx())
	s.must(err)
	require.Len(s.t, all, 2, "unexpected backups")
	require.True(s.t, all[0].Full, "unexpected backups: %+v", all)
	require.NotEqual(s.t, all[1].Label, all[0].Label, "unexpected backups")
	require.LessOrEqual(s.t, all[0].Stop, all[1].Start, "unexpected backups")
	_, isPgBackRest := s.Tool.(pgBackRest)
	if isPgBackRest && (done != total || total<<10 < all[0].Size*9/10 || total<<10 > all[0].Size*11/10) {
		s.t.Errorf("the progress ended at %d of %d kB, but the backup has %d bytes", done, total, all[0].Size)
	}
	for _, b := range all {
		if b.Began.Before(before) || b.Ended.Before(b.Began) || time.Since(b.Ended) > operationTimeout ||
			b.Start == 0 || b.Stop < b.Start || b.Timeline != 1 ||
			b.Size < 10<<20 || b.StoredSize == 0 || b.StoredSize > b.Size || b.Failed != "" {
			s.t.Errorf("implausible backup: %+v", b)
		}
	}
}

func testVerify(s *site) {
	all, err := s.List(s.ctx())
	s.must(err)
	inside := pgformat.SegmentName(1, all[0].Start, segmentSize)
	last := pgformat.SegmentName(1, all[1].Stop-1, segmentSize)
	files := []string{s.findStored("/" + all[0].Label + "/"), s.findStored("/" + inside), s.findStored("/" + last)}
	for _, f := range []struct {
		what    string
		corrupt func(string) error
		want    []string // substrings of the reported problems
	}{
		{"nothing", func(string) error { return nil }, nil},
		{
			"files are truncated",
			func(path string) error { return os.Truncate(path, size(path)/2) },
			[]string{all[0].Label, inside, last},
		},
		{"files are gone", os.Remove, []string{all[0].Label}},
	} {
		kept := map[string][]byte{}
		for _, path := range files {
			b, err := os.ReadFile(path)
			s.must(errors.Join(err, f.corrupt(path)))
			kept[path] = b
		}
		problems, err := s.Verify(s.ctx())
		if err != nil || (len(problems) > 0) != (f.want != nil) || len(problems) > maxNamedFiles+5 {
			s.t.Errorf("%s: %q, %v", f.what, problems, err)
		}
		for _, word := range f.want {
			if !strings.Contains(strings.Join(problems, "\n"), word) {
				s.t.Errorf("%s: %q does not mention %s", f.what, problems, word)
			}
		}
		if got := SegmentsIn(strings.Join(problems, "\n")); len(f.want) > 1 && !slices.Equal(got, f.want[1:]) {
			s.t.Errorf("%s: %q names the segments %q", f.what, problems, got)
		}
		names, err := s.Segments(s.ctx())
		exists := size(files[1]) > 0
		if err != nil || slices.Contains(names, inside) != exists || slices.Contains(names, last) != exists {
			s.t.Errorf("%s: segments %q, %v", f.what, names, err)
		}
		for path, b := range kept {
			s.must(errors.Join(os.WriteFile(path, b, 0o600), s.chownToPostgres(path)))
		}
	}
	s.must(os.Chmod(files[0], 0))
	problems, err := s.Verify(s.ctx())
	require.Error(s.t, err, "a file that cannot be read is neither damaged nor intact: %q", problems)
	require.Empty(s.t, problems)
	whole, err := os.ReadFile(files[2])
	s.must(errors.Join(err, os.Truncate(files[2], size(files[2])/2)))
	problems, err = s.Verify(s.ctx())
	require.Error(s.t, err)
	require.Equal(s.t, []string{last}, SegmentsIn(strings.Join(problems, "\n")), "the damage is reported all the same")
	require.NotContains(s.t, strings.Join(problems, "\n"), all[0].Label)
	s.must(errors.Join(os.Chmod(files[0], 0o600), os.WriteFile(files[2], whole, 0o600)))
	if s.kind.name == "pgBackRest" || s.kind.name == "pgBackRest as in the guide" {
		testVerifyManifest(s, all[0].Label)
	}
}

func testVerifyManifest(s *site, label string) {
	dir := filepath.Join(s.repository, "backup", "group", label)
	s.must(os.Chmod(dir, 0))
	problems, err := s.Verify(s.ctx())
	require.ErrorContains(s.t, err, "could not be read")
	require.Empty(s.t, problems)
	s.must(os.Chmod(dir, 0o700)) //nolint:gosec // It is a directory.

	tool := s.Tool.(checkedTool).Tool.(pgBackRest)
	require.Error(s.t, tool.confirmManifestDamage(s.ctx(), label), "the outage has ended")

	manifest := filepath.Join(dir, "backup.manifest")
	whole, err := os.ReadFile(manifest)
	s.must(errors.Join(err, os.Truncate(manifest, 500), os.Truncate(manifest+".copy", 500)))
	problems, err = s.Verify(s.ctx())
	s.must(err)
	require.Contains(s.t, problems, "backup "+label+" is invalid")
	s.must(errors.Join(os.WriteFile(manifest, whole, 0o600), os.WriteFile(manifest+".copy", whole, 0o600)))
}

func testRestore(s *site) {
	// These rows are in no backup.
	s.sql("INSERT INTO rows SELECT 0 FROM generate_series(1, 500)", "SELECT pg_switch_wal()")
	archived := s.Session("postgres")
	s.Eventually("has archived all rows", func(ctx context.Context) (done bool) {
		const query = "SELECT last_archived_wal >= pg_walfile_name(pg_current_wal_insert_lsn() - 1048577) " +
			"FROM pg_stat_archiver"
		err := archived.QueryRow(ctx, query).Scan(&done)
		return err == nil && done
	})
	var oid uint32
	s.must(archived.QueryRow(s.ctx(), "SELECT oid FROM pg_tablespace WHERE spcname = 'other'").Scan(&oid))
	all, err := s.List(s.ctx())
	s.must(err)

	// Another server has created the newest timeline, which forks before all backups.
	s.must(s.Push(s.ctx(), "000000FF.history",
		s.makeFile("000000FF.history", "1\t0/100\tno recovery target specified\n")))

	var location string
	s.must(archived.QueryRow(s.ctx(), "SELECT pg_tablespace_location($1)", oid).Scan(&location))
	if got, err := s.Tablespaces(s.ctx(), all[1].Label); len(got) != 1 || got[fmt.Sprint(oid)] != location {
		s.t.Errorf("tablespaces: %v: %v", got, err)
	}
	if _, err := s.Tablespaces(s.ctx(), "20200101-000000F"); err == nil {
		s.t.Error("listing the tablespaces of a missing backup succeeded")
	}

	r := pgserver.New(s.t, s.Login)
	to := RestoreDirs{
		Dir: r.Data(), WAL: filepath.Join(r.Dir, "wal"),
		Tablespaces: map[string]string{fmt.Sprint(oid): filepath.Join(r.Dir, "space")},
	}
	if err := s.Restore(s.ctx(), "no-such-backup", to); err == nil {
		s.t.Error("restoring a missing backup succeeded")
	}
	if err := s.Restore(s.ctx(), all[1].Label, RestoreDirs{Dir: r.Data()}); err == nil {
		s.t.Error("a tablespace was restored to the running server's location")
	}
	s.must(os.RemoveAll(r.Data()))
	s.must(s.Restore(s.ctx(), all[1].Label, to))
	if err := s.Restore(s.ctx(), all[1].Label, to); err == nil {
		s.t.Error("restoring to a directory that is in use succeeded")
	}
	for name, want := range map[string]bool{
		"backup_label": true, "postgresql.auto.conf": true,
		"recovery.signal": false, "standby.signal": false, "tablespace_map": false,
	} {
		_, err := os.Stat(filepath.Join(r.Data(), name))
		if (err == nil) != want || (err != nil && !errors.Is(err, fs.ErrNotExist)) {
			s.t.Errorf("%s: %v", name, err)
		}
	}
	b, _ := os.ReadFile(filepath.Join(r.Data(), "postgresql.auto.conf"))
	if conf := string(b); strings.Contains(conf, "restore_command") || strings.Contains(conf, "recovery_") ||
		strings.Contains(conf, "archive_") {
		s.t.Errorf("the tool left its own settings in postgresql.auto.conf:\n%s", conf)
	}
	links := map[string]string{"pg_wal": to.WAL, fmt.Sprint("pg_tblspc/", oid): to.Tablespaces[fmt.Sprint(oid)]}
	for link, want := range links {
		if got, err := os.Readlink(filepath.Join(r.Data(), link)); got != want {
			s.t.Errorf("%s points to %s: %v", link, got, err)
		}
	}
	for at := all[1].Start; ; at += segmentSize {
		name := pgformat.SegmentName(all[1].Timeline, at, segmentSize)
		if err := s.Get(s.ctx(), name, filepath.Join(to.WAL, name)); errors.Is(err, ErrMissing) {
			break
		} else if err != nil {
			s.t.Fatal(err)
		}
	}
	r.Append("postgresql.conf", "archive_mode = off", "unix_socket_directories = '"+r.Dir+"'")
	r.Start()
	var got struct {
		Rows, Before int
		Memory       string
	}
	const query = "SELECT count(*), count(*) FILTER (WHERE n > 0), current_setting('work_mem') FROM rows"
	s.must(r.Session("postgres").QueryRow(s.ctx(), query).Scan(&got.Rows, &got.Before, &got.Memory))
	if got.Rows != 1500 || got.Before != 1000 || got.Memory != "5MB" {
		s.t.Errorf("the restored server has %+v", got)
	}
}

func testExpire(s *site) {
	before, err := s.List(s.ctx())
	s.must(err)
	for range 2 {
		s.must(s.Create(s.ctx(), true, func(string) {}))
	}
	all, err := s.List(s.ctx())
	s.must(err)
	if len(all) != len(before)+2 {
		s.t.Fatalf("a backup has expired others: %+v are left", all)
	}

	// Removing a backup in the middle keeps the WAL that the older backups need to reach the present.
	s.must(s.Expire(s.ctx(), []string{all[2].Label}, ""))
	names, err := s.Segments(s.ctx())
	s.must(err)
	for at := before[0].Start; at < all[3].Stop; at += segmentSize {
		if name := pgformat.SegmentName(1, at, segmentSize); !slices.Contains(names, name) {
			s.t.Errorf("%s is not among %q; fetching it gives the error %v", name, names,
				s.Get(s.ctx(), name, s.makeFile("got", "")))
		}
	}

	older := []string{all[0].Label}
	if all[1].Full { // This tool creates no incremental backups.
		older = append(older, all[1].Label)
	}
	s.must(s.Expire(s.ctx(), older, all[3].Label))
	all, err = s.List(s.ctx())
	s.must(err)
	require.Len(s.t, all, 1)
	require.True(s.t, all[0].Full, all)
	require.GreaterOrEqual(s.t, all[0].Start, before[1].Stop)
	for lsn, want := range map[fsm.LSN]error{before[0].Start: ErrMissing, all[0].Start: nil} {
		err := s.Get(s.ctx(), pgformat.SegmentName(1, lsn, segmentSize), s.makeFile("got", ""))
		if !errors.Is(err, want) {
			s.t.Errorf("WAL at %s: %v, want %v", lsn, err, want)
		}
	}
	if problems, err := s.Verify(s.ctx()); err != nil || len(problems) > 0 {
		s.t.Errorf("%q, %v", problems, err)
	}
}

// missingProgramRunner is a Runner for a host on which no tool is installed.
type missingProgramRunner struct{}

func (missingProgramRunner) RunProgram(_ context.Context, argv, _ []string, _ func(string)) ([]byte, error) {
	if strings.Contains(argv[0], "/") {
		return nil, &fs.PathError{Op: "fork/exec", Path: argv[0], Err: fs.ErrNotExist}
	}
	return nil, &exec.Error{Name: argv[0], Err: exec.ErrNotFound}
}

func TestNew(t *testing.T) {
	hints := map[string]string{"pgbackrest": "apt-get install pgbackrest", "/etc/backup.sh": "on every host"}
	for kind, want := range hints {
		tool, err := New(kind, Server{}, missingProgramRunner{})
		require.NoError(t, err)
		_, listed := tool.List(t.Context())
		_, verified := tool.Verify(t.Context())
		for i, err := range []error{
			tool.Prepare(t.Context()), tool.Push(t.Context(), "a", "/a"), tool.Get(t.Context(), "a", "/a"),
			tool.Create(t.Context(), true, nil), listed, verified,
			tool.Restore(t.Context(), "a", RestoreDirs{Dir: "/a"}),
		} {
			require.Error(t, err, "%s, %d", kind, i)
			require.NotErrorIs(t, err, ErrMissing, "%s, %d", kind, i)
			require.ErrorContains(t, err, want, "%s, %d", kind, i)
		}
	}
	for _, kind := range []string{"", "barman", "./backup.sh"} {
		_, err := New(kind, Server{}, missingProgramRunner{})
		require.ErrorContains(t, err, "expected pgbackrest or the absolute path", kind)
	}
}

// fixedOutputRunner is a Runner on which every program prints the same output.
type fixedOutputRunner string

func (a fixedOutputRunner) RunProgram(context.Context, []string, []string, func(string)) ([]byte, error) {
	return []byte(a), nil
}

// TestListOmitsBackupsFromBeforeUpgrade uses two repositories. The first has a backup from before a pg_upgrade.
func TestListOmitsBackupsFromBeforeUpgrade(t *testing.T) {
	p := pgBackRest{
		Name: "group",
		run: fixedOutputRunner(`[{"name":"group","repo":[{"key":1},{"key":3}],
		"db":[{"id":1,"repo-key":1,"version":"14"},{"id":2,"repo-key":1,"version":"15"},
			{"id":1,"repo-key":3,"version":"15"}],
		"backup":[
			{"label":"before","type":"full","database":{"id":1,"repo-key":1},
				"archive":{"start":"000000010000000000000002"}},
			{"label":"after","type":"full","database":{"id":2,"repo-key":1},
				"archive":{"start":"0000000A0000000000000002"},"lsn":{"start":"0/2000028","stop":"0/2000100"},
				"timestamp":{"start":20,"stop":30},"error":true},
			{"label":"elsewhere","type":"incr","database":{"id":1,"repo-key":3},
				"archive":{"start":"0000000A0000000000000001"},"timestamp":{"stop":10}}]}]`),
	}
	all, err := p.List(t.Context())
	require.NoError(t, err)
	require.Len(t, all, 2)
	require.Equal(t, "elsewhere", all[0].Label)
	require.False(t, all[0].Full, all)
	require.Equal(t, "after", all[1].Label)
	require.True(t, all[1].Full, all)
	require.EqualValues(t, 10, all[1].Timeline)
	require.EqualValues(t, 0x2000028, all[1].Start)
	require.Contains(t, all[1].Failed, "--set=after")
	i, err := p.readStanzaInfo(t.Context())
	require.NoError(t, err)
	require.Equal(t, "archive/group/15-2", i.archivePath(1))
}

func TestListOfAScript(t *testing.T) {
	const good = `{"label":"a","full":true,"began":"2026-12-21T01:58:29Z","ended":"2026-12-21T02:58:41+01:00",` +
		`"start":"1/2000028","stop":"1/2000138","timeline":3,"size":9,"stored":4}`
	want := []Backup{{
		Label: "a", Full: true,
		Began: time.Date(2026, 12, 21, 1, 58, 29, 0, time.UTC),
		Ended: time.Date(2026, 12, 21, 1, 58, 41, 0, time.UTC),
		Start: 0x1_02000028, Stop: 0x1_02000138, Timeline: 3, Size: 9, StoredSize: 4,
	}}
	for out, want := range map[string][]Backup{"": nil, "\n" + good + "\n": want} {
		got, err := (script{run: fixedOutputRunner(out)}).List(t.Context())
		diff := cmp.Diff(want, got)
		require.Empty(t, diff, out)
		require.NoError(t, err, out)
	}
	for _, out := range []string{
		"no backup", `{"full":true}`, `{"label":"a"}`,
		strings.Replace(good, "1/2000138", "0/1", 1), strings.Replace(good, "1/2000028", "x", 1), good + "\n{",
	} {
		got, err := (script{run: fixedOutputRunner(out)}).List(t.Context())
		require.Error(t, err, "%q: %+v", out, got)
	}
}

func TestEndOfBackupIsRoundedUp(t *testing.T) {
	want := time.Date(2026, 12, 21, 1, 58, 42, 0, time.UTC)
	for _, ended := range []string{"01:58:41Z", "01:58:41.999999Z", "02:58:41.5+01:00"} {
		tool, err := New("/backup.sh", Server{},
			fixedOutputRunner(`{"label":"a","full":true,"began":"2026-12-21T01:58:29Z",`+
				`"ended":"2026-12-21T`+ended+`","start":"1/2000028","stop":"1/2000138","timeline":3}`))
		require.NoError(t, err)
		all, err := tool.Select(0).List(t.Context())
		require.NoError(t, err, "ended at %s", ended)
		require.Len(t, all, 1, "ended at %s", ended)
		require.True(t, all[0].Ended.Equal(want), "ended at %s: %+v: %+v", ended, all, want)
	}
}

// fixedOutput is a Runner whose programs all print the same text.
type fixedOutput string

func (o fixedOutput) RunProgram(context.Context, []string, []string, func(string)) ([]byte, error) {
	return []byte(o), nil
}

func TestReaderRefusesAnotherMajorVersion(t *testing.T) {
	const info = fixedOutput(`[{"name": "shop", "repo": [{"key": 1}], "db": [
		{"id": 1, "repo-key": 1, "system-id": 5, "version": "15"},
		{"id": 2, "repo-key": 1, "system-id": 7, "version": "17"}]}]`)
	_, _, err := NewReader(t.Context(), fsm.PgBackRest, Server{Name: "shop"}, 15, false, info)
	require.ErrorContains(t, err, "the backups are of PostgreSQL 17, but the programs have version 15")
	_, systemID, err := NewReader(t.Context(), fsm.PgBackRest, Server{Name: "shop"}, 17, false, info)
	require.NoError(t, err)
	require.EqualValues(t, 7, systemID)
}

func TestReaderNeedsAllRepositories(t *testing.T) {
	const info = fixedOutput(`[{"name": "shop", "repo": [{"key": 1, "status": {"code": 99}}, {"key": 2}], "db": [
		{"id": 1, "repo-key": 2, "system-id": 7, "version": "17"}]}]`)
	_, _, err := NewReader(t.Context(), fsm.PgBackRest, Server{Name: "shop"}, 17, false, info)
	require.ErrorContains(t, err, "repo1 cannot be read")
	_, _, err = NewReader(t.Context(), fsm.PgBackRest, Server{Name: "shop"}, 17, true, info)
	require.NoError(t, err)
	tool, err := New(fsm.PgBackRest, Server{Name: "shop"}, info)
	require.NoError(t, err)
	_, err = RequireAllRepos(tool).Segments(t.Context())
	require.ErrorContains(t, err, "repo1 cannot be read")
	_, err = tool.Segments(t.Context())
	require.NoError(t, err)
	require.ErrorContains(t, ExplainMissingSegment(t.Context(), tool, "X"), "segment X: repo1 cannot be read")
}
