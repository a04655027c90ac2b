// Package pgserver runs single PostgreSQL servers with Citus, or its stand-in, for tests.
//
// The tests of package citus and of test/citus-standin use it. MATRIARCH_PG_BIN selects the PostgreSQL installation.
//
// Every process of a server is gone when its test ends.
package pgserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
)

// Host describes the PostgreSQL installation, and the OS user that runs its programs.
type Host struct {
	Bin  string
	Cred *syscall.Credential // nil to run as the current user
	Real bool                // Citus itself, not the stand-in
}

// ThisHost returns the PostgreSQL under test. It fails if that has neither Citus nor the stand-in.
var ThisHost = sync.OnceValues(func() (Host, error) {
	h := Host{Bin: os.Getenv("MATRIARCH_PG_BIN")}
	if h.Bin == "" {
		found, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
		if len(found) == 0 {
			return h, errors.New("no PostgreSQL: set MATRIARCH_PG_BIN to its bin directory")
		}
		slices.SortFunc(found, func(a, b string) int { return major(a) - major(b) })
		h.Bin = found[len(found)-1]
	}
	if os.Getuid() == 0 {
		id := func(flag string) uint32 {
			out, _ := exec.Command("id", flag, "postgres").Output() //nolint:noctx // takes milliseconds
			n, _ := strconv.ParseUint(strings.TrimSpace(string(out)), 10, 32)
			return uint32(n)
		}
		h.Cred = &syscall.Credential{Uid: id("-u"), Gid: id("-g")}
		if h.Cred.Uid == 0 {
			return h, errors.New("no user postgres to run PostgreSQL as")
		}
	}
	err := h.findCitus()
	return h, err
})

func major(bin string) int {
	n, _ := strconv.Atoi(filepath.Base(filepath.Dir(bin)))
	return n
}

// findCitus sets h.Real. It fails if neither Citus nor the stand-in is installed.
func (h *Host) findCitus() error {
	//nolint:noctx // takes milliseconds
	share, err := exec.Command(filepath.Join(h.Bin, "pg_config"), "--sharedir").Output()
	if err != nil {
		return fmt.Errorf("find the extension directory of %s: %w", h.Bin, err)
	}
	control, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(share)), "extension", "citus.control"))
	if err != nil {
		return fmt.Errorf("%s has no Citus; `make test` provides a stand-in", h.Bin)
	}
	h.Real = !strings.Contains(string(control), "Matriarch test stand-in")
	return nil
}

// Login is the role and password with which tests log in. Without a password, the server uses trust authentication.
type Login struct{ User, Password string }

// Server is one PostgreSQL server under test.
type Server struct {
	Host
	Login
	T      testing.TB
	Dir    string
	IP     string
	Port   int
	Listen string    // listen_addresses, or empty to listen on IP
	Cmd    *exec.Cmd // nil while the server is stopped
}

var freeIP = struct {
	sync.Mutex
	n int
}{}

// New reserves a directory, an address and a port for a server. It does not create the data directory.
func New(t testing.TB, login Login) *Server {
	t.Helper()
	if testing.Short() {
		t.Skip("needs real PostgreSQL")
	}
	h, err := ThisHost()
	if err != nil {
		t.Skipf("needs PostgreSQL: %v", err)
	}
	dir, err := os.MkdirTemp("/tmp", "mserver")
	require.NoError(t, err)
	s := &Server{Host: h, Login: login, T: t, Dir: dir}
	t.Cleanup(func() {
		s.Kill()
		if t.Failed() {
			t.Logf("%s:%d\n%s", s.IP, s.Port, s.log(3000))
		}
		_ = os.RemoveAll(dir)
	})
	if h.Cred != nil {
		require.NoError(t, os.Chown(dir, int(h.Cred.Uid), int(h.Cred.Gid)))
	}
	freeIP.Lock()
	freeIP.n++
	// Addresses repeat after 254 servers. By then, the earlier server has almost always ended.
	s.IP = fmt.Sprintf("127.%d.%d.%d", 32+os.Getpid()%64, os.Getpid()>>6%256, 1+(freeIP.n-1)%254)
	freeIP.Unlock()
	l, err := net.Listen("tcp", s.IP+":0") //nolint:noctx // listening does not block
	require.NoError(t, err)
	s.Port = l.Addr().(*net.TCPAddr).Port
	_ = l.Close()
	return s
}

// Data returns the path of the data directory.
func (s *Server) Data() string { return filepath.Join(s.Dir, "data") }

func (s *Server) log(maxBytes int) string {
	b, _ := os.ReadFile(filepath.Join(s.Dir, "log"))
	return string(b[max(0, len(b)-maxBytes):])
}

// Command returns a command that runs as the server's OS user. The name is a PostgreSQL program or an absolute path.
func (s *Server) Command(name string, args ...string) *exec.Cmd {
	if !filepath.IsAbs(name) {
		name = filepath.Join(s.Bin, name)
	}
	cmd := exec.Command(name, args...) //nolint:noctx // ends with the test program
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: s.Cred, Pdeathsig: syscall.SIGQUIT}
	cmd.Env = append(os.Environ(), "PGPASSWORD="+s.Password, "LC_ALL=C")
	return cmd
}

// Must runs a program, and fails the test if the program fails.
func (s *Server) Must(name string, args ...string) {
	s.T.Helper()
	out, err := s.Command(name, args...).CombinedOutput()
	require.NoError(s.T, err, "%s: %s", name, out)
}

// Append adds lines to a file of the data directory.
func (s *Server) Append(file string, lines ...string) {
	s.T.Helper()
	f, err := os.OpenFile(filepath.Join(s.Data(), file), os.O_APPEND|os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteString(strings.Join(append(lines, ""), "\n"))
		err = errors.Join(err, f.Close())
	}
	require.NoError(s.T, err)
}

// templates holds one initialized data directory for each Login. Copying it is ten times faster than initdb.
var templates = struct {
	sync.Mutex
	of map[Login]string
}{of: map[Login]string{}}

// Main runs the tests for TestMain, removes the template directories, and returns the exit code.
func Main(m *testing.M) int {
	defer RemoveTemplates()
	return m.Run()
}

// RemoveTemplates removes the templates of data directories. It is for a TestMain that cannot call Main.
func RemoveTemplates() {
	for _, dir := range templates.of {
		_ = os.RemoveAll(dir)
	}
}

// Copy creates the data directory from the template for the server's Login. If there is no template yet, Copy creates
// one with initdb and prepare. The server is stopped when prepare is called, and prepare must leave it stopped.
func (s *Server) Copy(prepare func(*Server)) {
	s.T.Helper()
	templates.Lock()
	defer templates.Unlock()
	if templates.of[s.Login] == "" {
		dir, err := os.MkdirTemp("/tmp", "mserver-template")
		require.NoError(s.T, err)
		args := []string{"-D", s.Data(), "-U", s.User, "-E", "UTF8", "--no-sync", "--locale=C", "--data-checksums"}
		if s.Password == "" {
			args = append(args, "-A", "trust")
		} else {
			pw := filepath.Join(s.Dir, "pw")
			if err := os.WriteFile(pw, []byte(s.Password+"\n"), 0o644); err != nil { //nolint:gosec // of a test
				s.T.Fatal(err)
			}
			args = append(args, "-A", "scram-sha-256", "--pwfile", pw)
		}
		s.Must("initdb", args...)
		prepare(s)
		s.cp(s.Data(), dir)
		templates.of[s.Login] = dir
		return
	}
	s.cp(filepath.Join(templates.of[s.Login], "data"), s.Dir)
}

func (s *Server) cp(from, to string) {
	s.T.Helper()
	if out, err := exec.Command("cp", "-a", from, to).CombinedOutput(); err != nil { //nolint:noctx // takes a moment
		s.T.Fatalf("%v\n%s", err, out)
	}
}

// Start starts the server, and waits until it accepts connections.
func (s *Server) Start() {
	s.T.Helper()
	//nolint:gosec // the log of a test is not secret
	log, err := os.OpenFile(filepath.Join(s.Dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	require.NoError(s.T, err)
	defer log.Close()
	s.Cmd = s.Command("postgres", "-D", s.Data(), "-c", "listen_addresses="+cmp.Or(s.Listen, s.IP),
		"-c", "port="+strconv.Itoa(s.Port), "-c", "citus.local_hostname="+s.IP)
	s.Cmd.Stdout, s.Cmd.Stderr = log, log
	require.NoError(s.T, s.Cmd.Start())
	s.Eventually("accepts connections", func(ctx context.Context) bool {
		c, err := s.Connect(ctx, "postgres")
		if err == nil {
			_ = c.Close(ctx)
		}
		return err == nil
	})
}

// Stop sends a signal to the postmaster, and waits for its exit. SIGQUIT also terminates its children.
func (s *Server) Stop(sig syscall.Signal) {
	if s.Cmd != nil {
		_ = s.Cmd.Process.Signal(sig)
		_ = s.Cmd.Wait()
		s.Cmd = nil
	}
}

// Kill stops the server with an immediate shutdown.
func (s *Server) Kill() { s.Stop(syscall.SIGQUIT) }

// CloneOf clones the server from the primary p, and starts it as a standby.
func (s *Server) CloneOf(p *Server) {
	s.T.Helper()
	s.Must("pg_basebackup", "-D", s.Data(), "-h", p.IP, "-p", strconv.Itoa(p.Port), "-U", s.User, "-X", "stream", "-R",
		"-c", "fast", "--no-sync")
	s.Start()
}

// Connect opens a session. The options go into the connection string's "options" parameter.
func (s *Server) Connect(ctx context.Context, database string, options ...string) (*pgx.Conn, error) {
	conninfo := fmt.Sprintf("host=%s port=%d sslmode=disable connect_timeout=30 options='%s'",
		s.IP, s.Port, strings.Join(options, " "))
	cfg, err := pgx.ParseConfig(conninfo)
	if err != nil {
		return nil, err
	}
	cfg.User, cfg.Password, cfg.Database = s.User, s.Password, database
	return pgx.ConnectConfig(ctx, cfg)
}

// Session opens a session that is closed when the test ends.
func (s *Server) Session(database string, options ...string) *pgx.Conn {
	s.T.Helper()
	c, err := s.Connect(s.T.Context(), database, options...)
	require.NoError(s.T, err)
	s.T.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = c.Close(ctx)
	})
	return c
}

// Eventually polls until ok returns true, and fails the test after a minute.
func (s *Server) Eventually(what string, ok func(context.Context) bool) {
	s.T.Helper()
	ctx, cancel := context.WithTimeout(s.T.Context(), time.Minute)
	defer cancel()
	for !ok(ctx) {
		select {
		case <-ctx.Done():
			s.T.Fatalf("%s:%d: not true in a minute: %s\n%s", s.IP, s.Port, what, s.log(4000))
		case <-time.After(20 * time.Millisecond):
		}
	}
}
