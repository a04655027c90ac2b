package backup

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/pgserver"
)

func TestMain(m *testing.M) { os.Exit(pgserver.Main(m)) }

// enough is the limit for what takes some seconds on an idle machine.
const enough = 3 * time.Minute

// operators is a configuration that was made for another setup, and has what goes wrong here.
const operators = `
[global]
%s
lock-path=%s.lock
log-path=/nowhere
repo1-bundle=y
archive-async=y
spool-path=/nowhere
archive-push-queue-max=1MB
backup-standby=y
archive-check=n
expire-auto=y
repo1-retention-full=1
repo1-retention-diff=1
repo1-retention-archive=1
delta=y
link-all=y
archive-mode=off
db-exclude=postgres
tablespace-map-all=/nowhere
[group]
pg1-path=/nowhere
pg1-host=nowhere.invalid
pg1-port=1
pg1-database=nowhere
recovery-option=recovery_target=immediate
`

func shipped(name string) string {
	path, _ := filepath.Abs(filepath.Join("../../deploy/backup", name))
	return path
}

// runner runs programs as the agent does, with more in their environment.
type runner struct {
	*host.Host
	env []string
}

func (r runner) RunProgram(ctx context.Context, argv, env []string, onLine func(string)) ([]byte, error) {
	return r.Host.RunProgram(ctx, argv, append(r.env, env...), onLine)
}

// segment size of the servers, small for the sake of time.
const segmentSize = 1 << 20

// site is a server with its tool. The server has a tablespace, and its log in a folder of its own.
type site struct {
	Tool
	*pgserver.Server
	t          *testing.T
	kind       kind
	manager    *pgmanager.Instance
	repository string
	space      string
	env        []string // leads to the repository
}

func newSite(t *testing.T, k kind) *site {
	s := &site{Server: pgserver.New(t, pgserver.Login{User: "postgres"}), t: t, kind: k}
	s.Copy(func(s *pgserver.Server) {
		s.Must("pg_resetwal", "-D", s.Data(), "--wal-segsize", fmt.Sprint(segmentSize>>20))
	})
	s.repository, s.space = s.folder("repository"), s.folder("space")
	s.must(os.Rename(filepath.Join(s.Data(), "pg_wal"), filepath.Join(s.Dir, "wal")))
	s.must(os.Symlink(filepath.Join(s.Dir, "wal"), filepath.Join(s.Data(), "pg_wal")))
	ask, answer := filepath.Join(s.Dir, "ask"), filepath.Join(s.Dir, "answer")
	s.Append("postgresql.conf", "archive_mode = on", "fsync = off", "unix_socket_directories = '"+s.Dir+"'",
		// It hands the name over and waits, as the agent's client does. pgBackRest wants to find itself here.
		fmt.Sprintf("archive_command = 'echo %%f >%s && read code <%s && exit $code # pgbackrest'", ask, answer))
	var err error
	s.manager, err = pgmanager.New(host.Config{
		BinDir: s.Bin, DataDir: s.Data(), RunDir: filepath.Join(s.Dir, "run"), SocketDir: s.Dir, Address: s.IP, Port: s.Port, ServerLogFile: filepath.Join(s.Dir, "log"),
		Superuser: "postgres", ReplicationUser: "repl", SuperuserPassword: "x", ReplicationPassword: "x",
	}, slog.New(slog.DiscardHandler))
	s.must(err)
	s.env = k.env(s, s.repository)
	s.Tool = s.tool(s.env)
	s.archive(ask, answer)
	s.Start()
	return s
}

func (s *site) tool(env []string) Tool {
	about := Server{Name: "group", DataDir: s.Data(), SocketDir: s.Dir, Port: s.Port, User: "postgres"}
	tool, err := New(s.kind.tool, about, runner{s.manager.Host, env})
	s.must(err)
	return tool
}

// archive stores what the server asks for.
func (s *site) archive(ask, answer string) {
	pipe := func(path string) *os.File {
		s.must(errors.Join(syscall.Mkfifo(path, 0o600), s.give(path)))
		f, err := os.OpenFile(path, os.O_RDWR, 0) // never at its end
		s.must(err)
		s.t.Cleanup(func() { _ = f.Close() })
		return f
	}
	names, codes := bufio.NewScanner(pipe(ask)), pipe(answer)
	ctx := s.t.Context()
	go func() {
		for names.Scan() {
			code := 0
			if err := s.Push(ctx, names.Text(), filepath.Join(s.Data(), "pg_wal", names.Text())); err != nil {
				code = 1
			}
			fmt.Fprintln(codes, code)
		}
	}()
}

func (s *site) ctx() context.Context {
	ctx, cancel := context.WithTimeout(s.t.Context(), enough)
	s.t.Cleanup(cancel)
	return ctx
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// give makes PostgreSQL's account the owner.
func (s *site) give(path string) error {
	if s.Cred == nil {
		return nil
	}
	return os.Chown(path, int(s.Cred.Uid), int(s.Cred.Gid))
}

func (s *site) folder(name string) string {
	s.t.Helper()
	path := filepath.Join(s.Dir, name)
	s.must(errors.Join(os.Mkdir(path, 0o700), s.give(path)))
	return path
}

// file makes one of PostgreSQL's account.
func (s *site) file(name, content string) string {
	s.t.Helper()
	path := filepath.Join(s.Dir, "files", name)
	s.must(os.MkdirAll(filepath.Dir(path), 0o755)) //nolint:gosec // the account reads it
	write(s.t, path, content)
	s.must(errors.Join(s.give(path), s.give(filepath.Dir(path))))
	return path
}

func write(t *testing.T, path, content string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(content), 0o644); err != nil { //nolint:gosec // of a test
		t.Fatal(err)
	}
}

func (s *site) sql(commands ...string) {
	s.t.Helper()
	c := s.Session("postgres")
	for _, sql := range commands {
		if _, err := c.Exec(s.ctx(), sql); err != nil {
			s.t.Fatalf("%s: %v", sql, err)
		}
	}
}

// stored finds a file of the repository by a part of its path: the largest.
func (s *site) stored(part string) (largest string) {
	s.t.Helper()
	s.must(filepath.WalkDir(s.repository, func(path string, d os.DirEntry, err error) error {
		if err == nil && !d.IsDir() && strings.Contains(path, part) && size(path) >= size(largest) {
			largest = path
		}
		return nil // what is gone meanwhile is none
	}))
	return largest
}

func size(path string) int64 {
	st, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return st.Size()
}
