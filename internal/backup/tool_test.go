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

	"matriarch/fsm"
	"matriarch/pgmanager/pgconf"
	"matriarch/test/harness/pgserver"
	"matriarch/test/harness/soak"
)

// contract is what each tool has to keep, in an order in which one case builds on those before.
var contract = []struct {
	name string
	test func(*site)
}{
	{"a repository that is not prepared knows nothing", unprepared},
	{"a file is stored once", once},
	{"a push is killed", killed},
	{"several at once", several},
	{"a repository that cannot be used", broken},
	{"no room", full},
	{"backups", backups},
	{"damage is found", damage},
	{"a backup is restored and opened", restore},
	{"old backups go", retention},
	{"a damaged page", damagedPage},
}

func TestContract(t *testing.T) {
	for _, kind := range kinds {
		t.Run(kind.name, func(t *testing.T) {
			if kind.long {
				soak.Only(t)
			}
			for _, program := range kind.needs {
				if _, err := exec.LookPath(program); err != nil {
					t.Skipf("%s is not installed: see deploy/backup/README.md", program)
				}
			}
			t.Parallel()
			s := newSite(t, kind)
			for _, c := range contract {
				if c.name == "backups" && kind.name == "pgBackRest over TLS" && tooOldForHost(s) {
					return
				}
				if why := kind.skips[c.name]; why != "" {
					t.Logf("%s: left out: %s", c.name, why)
				} else if !t.Run(c.name, func(t *testing.T) { in := *s; in.t = t; c.test(&in) }) {
					return
				}
			}
		})
	}
}

// tooOldForHost reports whether this pgBackRest sends only WAL to a repository host. Then a backup has to say what to do.
func tooOldForHost(s *site) bool {
	version, _, err := runProgram(s.ctx(), s.manager.Host, []string{"pgbackrest", "version"}, nil, nil)
	s.must(err)
	if string(version) >= "pgBackRest 2.55" {
		return false
	}
	if err := s.Create(s.ctx(), true, nil); err == nil || !strings.Contains(err.Error(), "2.55 or later") {
		s.t.Errorf("a backup by %s: %v", version, err)
	}
	s.t.Logf("backups to a repository host are left out with %s", version)
	return true
}

func unprepared(s *site) {
	_, err := s.List(s.ctx())
	if err == nil {
		s.t.Error("it lists no backup")
	}
	if err := s.Get(s.ctx(), "000000010000000000000001", s.repository+".got"); err == nil || errors.Is(err, ErrMissing) {
		s.t.Errorf("it lacks a file: %v", err)
	}
	for range 2 {
		s.must(s.Prepare(s.ctx()))
	}
	if all, err := s.List(s.ctx()); err != nil || len(all) > 0 {
		s.t.Errorf("%v, %v", all, err)
	}
}

// old is the name of a WAL file that no backup needs, on a timeline that there is not.
func old(n int) string { return fmt.Sprintf("%08X%016X", 0xA0+n, 1) }

// wal is the content of a WAL file of this server, with noise: the more, the longer it takes to store.
func (s *site) wal(noise int) string {
	s.t.Helper()
	found, err := filepath.Glob(filepath.Join(s.Data(), "pg_wal", "0000000100000000*"))
	s.must(err)
	b, err := os.ReadFile(found[0])
	s.must(err)
	_, _ = rand.Read(b[8192 : 8192+noise])
	clear(b[8192+noise:])
	return string(b)
}

func (s *site) has(name, want string) {
	s.t.Helper()
	path := s.file("got", "")
	if err := s.Get(s.ctx(), name, path); err != nil {
		s.t.Errorf("%s: %v", name, err)
	} else if b, err := os.ReadFile(path); err != nil || string(b) != want {
		s.t.Errorf("%s has other content, %d bytes: %v", name, len(b), err)
	}
}

func once(s *site) {
	for name, content := range map[string]string{old(1): s.wal(1 << 10), "000000A1.history": "1\t0/5000000\tno recovery target specified\n"} {
		if err := s.Get(s.ctx(), name, s.file("got", "")); !errors.Is(err, ErrMissing) {
			s.t.Errorf("%s before it was stored: %v", name, err)
		}
		path := s.file(name, content)
		for range 2 {
			s.must(s.Push(s.ctx(), name, path))
		}
		if err := s.Push(s.ctx(), name, s.file(name, content[:len(content)-1]+"x")); !errors.Is(err, ErrDiffers) {
			s.t.Errorf("%s with other content: %v", name, err)
		}
		s.has(name, content)
	}
}

func killed(s *site) {
	for i := range 100 { // until one is not quicker than its end
		name, content := old(10+i), s.wal(1000<<10)
		path := s.file(name, content)
		pushed := make(chan error, 1)
		go func() { pushed <- s.Push(s.ctx(), name, path) }()
		var err error
		for working := true; working; {
			select {
			case err = <-pushed:
				working = false
			case <-time.After(time.Millisecond):
				if s.stored(name) != "" {
					kill(path)
				}
			}
		}
		if err == nil {
			continue
		}
		if err := s.Get(s.ctx(), name, s.file("got", "")); err != nil && !errors.Is(err, ErrMissing) {
			s.t.Errorf("half a file is there: %v", err)
		}
		s.must(s.pushInTurn(name, path))
		s.has(name, content)
		return
	}
	s.t.Skip("all were quicker than their end")
}

// pushInTurn tries again as PostgreSQL does: pgBackRest's repository host takes one file at a time.
func (s *site) pushInTurn(name, path string) error {
	for ctx := s.ctx(); ; {
		if err := s.Push(ctx, name, path); err == nil || !strings.Contains(err.Error(), "unable to acquire lock") {
			return err
		}
	}
}

// kill ends the programs that have a path among their arguments, with all that belongs to them, as a crash does.
func kill(path string) {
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

func several(s *site) {
	var all sync.WaitGroup
	content := s.wal(1000 << 10)
	for i := range 4 {
		name := old(3 + i/2) // each by two
		path := s.file(fmt.Sprint(i, "/", name), content)
		all.Go(func() {
			if err := s.pushInTurn(name, path); err != nil {
				s.t.Error(err)
			}
			if _, err := s.List(s.ctx()); err != nil {
				s.t.Error(err)
			}
		})
	}
	all.Wait()
	s.has(old(3), content)
	s.has(old(4), content)
}

func broken(s *site) {
	away := s.repository + ".away"
	path := s.file(old(6), s.wal(1<<10))
	for name, f := range map[string]struct{ breaks, repairs func() error }{
		"not mounted": {
			func() error { return errors.Join(os.Rename(s.repository, away), os.Mkdir(s.repository, 0o755)) }, //nolint:gosec // of a test
			func() error { return errors.Join(os.Remove(s.repository), os.Rename(away, s.repository)) },
		},
		"not allowed": {
			func() error { return errors.Join(os.Chown(s.repository, 0, 0), os.Chmod(s.repository, 0o700)) }, //nolint:gosec // of a test
			func() error { return s.give(s.repository) },
		},
	} {
		if os.Geteuid() != 0 && name == "not allowed" {
			continue // who runs this owns the folder
		}
		s.must(f.breaks())
		got := s.Get(s.ctx(), old(1), s.file("got", ""))
		missing := s.Get(s.ctx(), old(99), s.file("got", ""))
		pushed := s.Push(s.ctx(), old(6), path)
		_, listed := s.List(s.ctx())
		s.must(f.repairs())
		for what, err := range map[string]error{"get": got, "get of what is not there": missing, "push": pushed, "list": listed} {
			if err == nil || errors.Is(err, ErrMissing) || errors.Is(err, ErrDiffers) {
				s.t.Errorf("%s, %s: %v", name, what, err)
			}
		}
	}
	s.must(s.Push(s.ctx(), old(6), path))
}

func full(s *site) {
	if os.Geteuid() != 0 {
		s.t.Skip("only root can make a small file system")
	}
	small := s.folder("small")
	s.must(syscall.Mount("tmpfs", small, "tmpfs", 0, "size=1500k,mode=0777"))
	s.t.Cleanup(func() { _ = syscall.Unmount(small, syscall.MNT_DETACH) })
	tool := s.tool(s.kind.env(s, small))
	s.must(tool.Prepare(s.ctx()))
	s.must(tool.Push(s.ctx(), old(1), s.file(old(1), s.wal(1000<<10))))
	if err := tool.Push(s.ctx(), old(2), s.file(old(2), s.wal(1000<<10))); err == nil || errors.Is(err, ErrDiffers) {
		s.t.Errorf("there is no room: %v", err)
	}
	if err := tool.Get(s.ctx(), old(2), s.file("got", "")); !errors.Is(err, ErrMissing) {
		s.t.Errorf("half a file is there: %v", err)
	}
	s.must(tool.Get(s.ctx(), old(1), s.file("got", "")))
}

func backups(s *site) {
	s.sql("CREATE TABLESPACE other LOCATION '"+s.space+"'", "CREATE TABLE rows TABLESPACE other AS SELECT generate_series(1, 1000) AS n", "ALTER SYSTEM SET work_mem = '5MB'")
	before := time.Now().Add(-time.Second)
	var said, done, total int64
	s.must(s.Create(s.ctx(), true, func(line string) {
		if said++; strings.Contains(line, " kB (") {
			_, _ = fmt.Sscanf(line, "%d/%d kB", &done, &total)
		}
	}))
	if said < 5 {
		s.t.Errorf("it has told %d lines of its work", said)
	}
	s.must(s.Create(s.ctx(), false, func(string) {}))
	all, err := s.List(s.ctx())
	s.must(err)
	if len(all) != 2 || !all[0].Full || all[0].Label == all[1].Label || all[0].Stop > all[1].Start {
		s.t.Fatalf("%+v", all)
	}
	if _, ours := s.Tool.(pgBackRest); ours && (done != total || total<<10 < all[0].Size*9/10 || total<<10 > all[0].Size*11/10) {
		s.t.Errorf("its progress ended at %d of %d kB, and the backup has %d bytes", done, total, all[0].Size)
	}
	for _, b := range all {
		if b.Began.Before(before) || b.Ended.Before(b.Began) || time.Since(b.Ended) > enough || b.Start == 0 || b.Stop < b.Start || b.Timeline != 1 || b.Size < 10<<20 ||
			b.StoredSize == 0 || b.StoredSize > b.Size || b.Failed != "" {
			s.t.Errorf("%+v", b)
		}
	}
}

func damage(s *site) {
	all, err := s.List(s.ctx())
	s.must(err)
	inside, last := pgconf.SegmentName(1, all[0].Start, segmentSize), pgconf.SegmentName(1, all[1].Stop-1, segmentSize)
	files := []string{s.stored("/" + all[0].Label + "/"), s.stored("/" + inside), s.stored("/" + last)}
	for _, f := range []struct {
		what string
		harm func(string) error
		want []string // in what it says
	}{
		{"nothing", func(string) error { return nil }, nil},
		{"files are cut off", func(path string) error { return os.Truncate(path, size(path)/2) }, []string{all[0].Label, inside, last}},
		{"files are gone", os.Remove, []string{all[0].Label}},
	} {
		kept := map[string][]byte{}
		for _, path := range files {
			b, err := os.ReadFile(path)
			s.must(errors.Join(err, f.harm(path)))
			kept[path] = b
		}
		problems, err := s.Verify(s.ctx())
		if err != nil || (len(problems) > 0) != (f.want != nil) || len(problems) > maxNamedFiles+5 {
			s.t.Errorf("%s: %q, %v", f.what, problems, err)
		}
		for _, word := range f.want {
			if !strings.Contains(strings.Join(problems, "\n"), word) {
				s.t.Errorf("%s: %q does not say %s", f.what, problems, word)
			}
		}
		if got := SegmentsIn(strings.Join(problems, "\n")); len(f.want) > 1 && !slices.Equal(got, f.want[1:]) {
			s.t.Errorf("%s: %q names the segments %q", f.what, problems, got)
		}
		names, err := s.Segments(s.ctx())
		if there := size(files[1]) > 0; err != nil || slices.Contains(names, inside) != there || slices.Contains(names, last) != there {
			s.t.Errorf("%s: segments %q, %v", f.what, names, err)
		}
		for path, b := range kept {
			s.must(errors.Join(os.WriteFile(path, b, 0o600), s.give(path)))
		}
	}
}

func restore(s *site) {
	s.sql("INSERT INTO rows SELECT 0 FROM generate_series(1, 500)", "SELECT pg_switch_wal()") // after all backups
	archived := s.Session("postgres")
	s.Eventually("has archived all rows", func(ctx context.Context) (done bool) {
		err := archived.QueryRow(ctx, "SELECT last_archived_wal >= pg_walfile_name(pg_current_wal_insert_lsn() - 1048577) FROM pg_stat_archiver").Scan(&done)
		return err == nil && done
	})
	var oid uint32
	s.must(archived.QueryRow(s.ctx(), "SELECT oid FROM pg_tablespace WHERE spcname = 'other'").Scan(&oid))
	all, err := s.List(s.ctx())
	s.must(err)

	// Another server has begun the newest timeline, before all backups.
	s.must(s.Push(s.ctx(), "000000FF.history", s.file("000000FF.history", "1\t0/100\tno recovery target specified\n")))

	var location string
	s.must(archived.QueryRow(s.ctx(), "SELECT pg_tablespace_location($1)", oid).Scan(&location))
	if got, err := s.Tablespaces(s.ctx(), all[1].Label); len(got) != 1 || got[fmt.Sprint(oid)] != location {
		s.t.Errorf("tablespaces: %v: %v", got, err)
	}
	if _, err := s.Tablespaces(s.ctx(), "20200101-000000F"); err == nil {
		s.t.Error("it lists the tablespaces of a backup that is not there")
	}

	r := pgserver.New(s.t, s.Login)
	to := RestoreDirs{Dir: r.Data(), WAL: filepath.Join(r.Dir, "wal"), Tablespaces: map[string]string{fmt.Sprint(oid): filepath.Join(r.Dir, "space")}}
	if err := s.Restore(s.ctx(), "no-such-backup", to); err == nil {
		s.t.Error("it has restored what there is not")
	}
	if err := s.Restore(s.ctx(), all[1].Label, RestoreDirs{Dir: r.Data()}); err == nil {
		s.t.Error("a tablespace went to where the server has it")
	}
	s.must(os.RemoveAll(r.Data()))
	s.must(s.Restore(s.ctx(), all[1].Label, to))
	if err := s.Restore(s.ctx(), all[1].Label, to); err == nil {
		s.t.Error("it has restored to a folder that is in use")
	}
	for name, want := range map[string]bool{"backup_label": true, "postgresql.auto.conf": true, "recovery.signal": false, "standby.signal": false, "tablespace_map": false} {
		if _, err := os.Stat(filepath.Join(r.Data(), name)); (err == nil) != want || (err != nil && !errors.Is(err, fs.ErrNotExist)) {
			s.t.Errorf("%s: %v", name, err)
		}
	}
	if b, _ := os.ReadFile(filepath.Join(r.Data(), "postgresql.auto.conf")); strings.Contains(string(b), "restore_command") || strings.Contains(string(b), "recovery_") || strings.Contains(string(b), "archive_") {
		s.t.Errorf("it has left settings of its own:\n%s", b)
	}
	for link, want := range map[string]string{"pg_wal": to.WAL, fmt.Sprint("pg_tblspc/", oid): to.Tablespaces[fmt.Sprint(oid)]} {
		if got, err := os.Readlink(filepath.Join(r.Data(), link)); got != want {
			s.t.Errorf("%s leads to %s: %v", link, got, err)
		}
	}
	for at := all[1].Start; ; at += segmentSize {
		name := pgconf.SegmentName(all[1].Timeline, at, segmentSize)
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
	s.must(r.Session("postgres").QueryRow(s.ctx(), "SELECT count(*), count(*) FILTER (WHERE n > 0), current_setting('work_mem') FROM rows").Scan(&got.Rows, &got.Before, &got.Memory))
	if got.Rows != 1500 || got.Before != 1000 || got.Memory != "5MB" {
		s.t.Errorf("%+v", got)
	}
}

func retention(s *site) {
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

	// The removal of a backup in the middle leaves the WAL that leads from the older backups to the present.
	s.must(s.Expire(s.ctx(), []string{all[2].Label}, ""))
	names, err := s.Segments(s.ctx())
	s.must(err)
	for at := before[0].Start; at < all[3].Stop; at += segmentSize {
		if name := pgconf.SegmentName(1, at, segmentSize); !slices.Contains(names, name) {
			s.t.Errorf("%s has expired", name)
		}
	}

	older := []string{all[0].Label}
	if all[1].Full { // The tool makes no incremental backups.
		older = append(older, all[1].Label)
	}
	s.must(s.Expire(s.ctx(), older, all[3].Label))
	all, err = s.List(s.ctx())
	s.must(err)
	if len(all) != 1 || !all[0].Full || all[0].Start < before[1].Stop {
		s.t.Fatalf("%+v are left", all)
	}
	for lsn, want := range map[fsm.LSN]error{before[0].Start: ErrMissing, all[0].Start: nil} {
		if err := s.Get(s.ctx(), pgconf.SegmentName(1, lsn, segmentSize), s.file("got", "")); !errors.Is(err, want) {
			s.t.Errorf("WAL at %s: %v, want %v", lsn, err, want)
		}
	}
	if problems, err := s.Verify(s.ctx()); err != nil || len(problems) > 0 {
		s.t.Errorf("%q, %v", problems, err)
	}
}

// absent is a host on which no tool is installed.
type absent struct{}

func (absent) RunProgram(_ context.Context, argv, _ []string, _ func(string)) ([]byte, error) {
	if strings.Contains(argv[0], "/") {
		return nil, &fs.PathError{Op: "fork/exec", Path: argv[0], Err: fs.ErrNotExist}
	}
	return nil, &exec.Error{Name: argv[0], Err: exec.ErrNotFound}
}

func TestNew(t *testing.T) {
	for kind, want := range map[string]string{"pgbackrest": "apt-get install pgbackrest", "/etc/backup.sh": "on every host"} {
		tool, err := New(kind, Server{}, absent{})
		if err != nil {
			t.Fatal(err)
		}
		_, listed := tool.List(t.Context())
		_, verified := tool.Verify(t.Context())
		for i, err := range []error{
			tool.Prepare(t.Context()), tool.Push(t.Context(), "a", "/a"), tool.Get(t.Context(), "a", "/a"), tool.Create(t.Context(), true, nil), listed, verified,
			tool.Restore(t.Context(), "a", RestoreDirs{Dir: "/a"}),
		} {
			if err == nil || errors.Is(err, ErrMissing) || !strings.Contains(err.Error(), want) {
				t.Errorf("%s, %d: %v", kind, i, err)
			}
		}
	}
	for _, kind := range []string{"", "barman", "./backup.sh"} {
		if _, err := New(kind, Server{}, absent{}); err == nil || !strings.Contains(err.Error(), "expected pgbackrest or the absolute path") {
			t.Errorf("%q: %v", kind, err)
		}
	}
}

// answer is a host on which every program says the same.
type answer string

func (a answer) RunProgram(context.Context, []string, []string, func(string)) ([]byte, error) {
	return []byte(a), nil
}

// TestUpgraded: two repositories, of which the first has backups from before a pg_upgrade.
func TestUpgraded(t *testing.T) {
	p := pgBackRest{Server: Server{Name: "group"}, run: answer(`[{"name":"group","repo":[{"key":1},{"key":3}],
		"db":[{"id":1,"repo-key":1,"version":"14"},{"id":2,"repo-key":1,"version":"15"},{"id":1,"repo-key":3,"version":"15"}],
		"backup":[{"label":"before","type":"full","database":{"id":1,"repo-key":1},"archive":{"start":"000000010000000000000002"}},
			{"label":"after","type":"full","database":{"id":2,"repo-key":1},"archive":{"start":"0000000A0000000000000002"},"lsn":{"start":"0/2000028","stop":"0/2000100"},"timestamp":{"start":20,"stop":30},"error":true},
			{"label":"elsewhere","type":"incr","database":{"id":1,"repo-key":3},"archive":{"start":"0000000A0000000000000001"},"timestamp":{"stop":10}}]}]`)}
	all, err := p.List(t.Context())
	if err != nil || len(all) != 2 || all[0].Label != "elsewhere" || all[0].Full || all[1].Label != "after" || !all[1].Full || all[1].Timeline != 10 || all[1].Start != 0x2000028 ||
		!strings.Contains(all[1].Failed, "--set=after") {
		t.Errorf("%+v, %v", all, err)
	}
	if i, err := p.readStanzaInfo(t.Context()); err != nil || i.archivePath(1) != "archive/group/15-2" {
		t.Errorf("%s, %v", i.archivePath(1), err)
	}
}

func TestListOfAScript(t *testing.T) {
	const good = `{"label":"a","full":true,"began":"2026-12-21T01:58:29Z","ended":"2026-12-21T02:58:41+01:00","start":"1/2000028","stop":"1/2000138","timeline":3,"size":9,"stored":4}`
	want := []Backup{{
		Label: "a", Full: true, Began: time.Date(2026, 12, 21, 1, 58, 29, 0, time.UTC), Ended: time.Date(2026, 12, 21, 1, 58, 41, 0, time.UTC),
		Start: 0x1_02000028, Stop: 0x1_02000138, Timeline: 3, Size: 9, StoredSize: 4,
	}}
	for out, want := range map[string][]Backup{"": nil, "\n" + good + "\n": want} {
		got, err := (script{run: answer(out)}).List(t.Context())
		if diff := cmp.Diff(want, got); diff != "" || err != nil {
			t.Errorf("%q: %v %s", out, err, diff)
		}
	}
	for _, out := range []string{"no backup", `{"full":true}`, `{"label":"a"}`, strings.Replace(good, "1/2000138", "0/1", 1), strings.Replace(good, "1/2000028", "x", 1), good + "\n{"} {
		if got, err := (script{run: answer(out)}).List(t.Context()); err == nil {
			t.Errorf("%q: %+v", out, got)
		}
	}
}

func TestEndOfBackupIsRoundedUp(t *testing.T) {
	want := time.Date(2026, 12, 21, 1, 58, 42, 0, time.UTC)
	for _, ended := range []string{"01:58:41Z", "01:58:41.999999Z", "02:58:41.5+01:00"} {
		tool, err := New("/backup.sh", Server{}, answer(`{"label":"a","full":true,"began":"2026-12-21T01:58:29Z",`+
			`"ended":"2026-12-21T`+ended+`","start":"1/2000028","stop":"1/2000138","timeline":3}`))
		if err != nil {
			t.Fatal(err)
		}
		if all, err := tool.Select(0).List(t.Context()); err != nil || len(all) != 1 || !all[0].Ended.Equal(want) {
			t.Errorf("ended at %s: %+v, %v; want the end %s", ended, all, err, want)
		}
	}
}
