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

	"github.com/stretchr/testify/require"

	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/test/harness/pgserver"
	"matriarch/test/harness/pgtest"
)

func TestMain(m *testing.M) { os.Exit(pgserver.Main(m)) }

// operationTimeout is the timeout for operations that take a few seconds on an idle machine.
const operationTimeout = 3 * time.Minute

// conflictingConfig is a pgBackRest configuration that was written for another setup. Its options would break the tests
// unless Matriarch overrides them.
const conflictingConfig = `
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

// runner runs programs as the agent does, with additional environment variables.
type runner struct {
	*host.Host
	env []string
}

func (r runner) RunProgram(ctx context.Context, argv, env []string, onLine func(string)) ([]byte, error) {
	return r.Host.RunProgram(ctx, argv, append(r.env, env...), onLine)
}

// segmentSize is the WAL segment size of the test servers. It is small to keep the tests fast.
const segmentSize = 1 << 20

// site is a PostgreSQL server with its backup tool. The server has a tablespace, and its pg_wal is outside the data
// directory.
type site struct {
	Tool
	*pgserver.Server
	t             *testing.T
	kind          kind
	manager       *pgmanager.Instance
	repository    string
	tablespaceDir string
	env           []string // points the tool to the repository
}

func newSite(t *testing.T, k kind) *site {
	s := &site{Server: pgserver.New(t, pgserver.Login{User: "postgres"}), t: t, kind: k}
	s.Copy(func(s *pgserver.Server) {
		s.Must("pg_resetwal", "-D", s.Data(), "--wal-segsize", fmt.Sprint(segmentSize>>20))
	})
	s.repository, s.tablespaceDir = s.makeDir("repository"), s.makeDir("space")
	s.must(os.Rename(filepath.Join(s.Data(), "pg_wal"), filepath.Join(s.Dir, "wal")))
	s.must(os.Symlink(filepath.Join(s.Dir, "wal"), filepath.Join(s.Data(), "pg_wal")))
	ask, answer := filepath.Join(s.Dir, "ask"), filepath.Join(s.Dir, "answer")
	s.Append("postgresql.conf", "archive_mode = on", "fsync = off", "unix_socket_directories = '"+s.Dir+"'",
		// Like the agent's client, the command sends the file name and waits for the result. pgBackRest requires its
		// own name in archive_command.
		fmt.Sprintf("archive_command = 'echo %%f >%s && read code <%s && exit $code # pgbackrest'", ask, answer))
	var err error
	s.manager, err = pgmanager.New(host.Config{
		BinDir: s.Bin, DataDir: s.Data(), RunDir: filepath.Join(s.Dir, "run"), SocketDir: s.Dir, Address: s.IP,
		Port: s.Port, ServerLogFile: filepath.Join(s.Dir, "log"),
		Superuser: "postgres", ReplicationUser: "repl", SuperuserPassword: "x", ReplicationPassword: "x",
	}, slog.New(slog.DiscardHandler))
	s.must(err)
	if k.script != "" {
		s.kind.tool = pgtest.CopyFromCheckout(t, "../../deploy/backup/"+k.script)
	}
	s.env = k.env(s, s.repository)
	s.Tool = s.tool(s.env)
	s.serveArchiveCommand(ask, answer)
	s.Start()
	return s
}

func (s *site) tool(env []string) Tool {
	about := Server{Name: "group", DataDir: s.Data(), SocketDir: s.Dir, Port: s.Port, User: "postgres"}
	tool, err := New(s.kind.tool, about, runner{s.manager.Host, env})
	s.must(err)
	return tool
}

// serveArchiveCommand pushes each file whose name archive_command writes to the FIFO ask. It writes the exit code to
// the FIFO answer.
func (s *site) serveArchiveCommand(ask, answer string) {
	pipe := func(path string) *os.File {
		s.must(errors.Join(syscall.Mkfifo(path, 0o600), s.chownToPostgres(path)))
		f, err := os.OpenFile(path, os.O_RDWR, 0) // With O_RDWR, a read never returns EOF.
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
	ctx, cancel := context.WithTimeout(s.t.Context(), operationTimeout)
	s.t.Cleanup(cancel)
	return ctx
}

func (s *site) must(err error) {
	s.t.Helper()
	require.NoError(s.t, err)
}

// chownToPostgres makes PostgreSQL's account the owner of path.
func (s *site) chownToPostgres(path string) error {
	if s.Cred == nil {
		return nil
	}
	return os.Chown(path, int(s.Cred.Uid), int(s.Cred.Gid))
}

func (s *site) makeDir(name string) string {
	s.t.Helper()
	path := filepath.Join(s.Dir, name)
	s.must(errors.Join(os.Mkdir(path, 0o700), s.chownToPostgres(path)))
	return path
}

// makeFile creates a file that PostgreSQL's account owns, and returns its path.
func (s *site) makeFile(name, content string) string {
	s.t.Helper()
	path := filepath.Join(s.Dir, "files", name)
	s.must(os.MkdirAll(filepath.Dir(path), 0o755)) //nolint:gosec // PostgreSQL's account has to read it.
	write(s.t, path, content)
	s.must(errors.Join(s.chownToPostgres(path), s.chownToPostgres(filepath.Dir(path))))
	return path
}

func write(t *testing.T, path, content string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(content), 0o644); err != nil { //nolint:gosec // The file holds only test data.
		t.Fatal(err)
	}
}

func (s *site) sql(commands ...string) {
	s.t.Helper()
	c := s.Session("postgres")
	for _, sql := range commands {
		_, err := c.Exec(s.ctx(), sql)
		require.NoError(s.t, err, sql)
	}
}

// findStored returns the largest file in the repository whose path contains part.
func (s *site) findStored(part string) (largest string) {
	s.t.Helper()
	s.must(filepath.WalkDir(s.repository, func(path string, d os.DirEntry, err error) error {
		isHistory := strings.Contains(filepath.Base(path), ".backup") // It may be larger than its compressed segment.
		if err == nil && !d.IsDir() && !isHistory && strings.Contains(path, part) && size(path) >= size(largest) {
			largest = path
		}
		return nil // Files that were removed during the walk are ignored.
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
