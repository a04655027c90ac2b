package pgtest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/rebuild"
	"matriarch/pgmanager/settings"
)

// Node is one real PostgreSQL server under test. Its methods fail the test on an error.
type Node struct {
	*pgmanager.Instance
	T   *testing.T
	ID  fsm.NodeID
	Dir string
	Cmd *exec.Cmd
}

var nodeCount atomic.Int32

// Everyone admits the whole loopback network as members, because every client's source address is 127.0.0.1.
var Everyone = []string{"127.0.0.0/8"}

// Epoch returns the epoch 1.n.
func Epoch(n uint64) fsm.Epoch { return fsm.Epoch{Inc: 1, N: n} }

// Parallel records the tests for which NewNode must not call t.Parallel, usually because it has already been called.
var Parallel sync.Map

// NewNode returns a node without data. It skips the test if PostgreSQL is not installed.
func NewNode(t *testing.T, edit ...func(*host.Config)) *Node {
	t.Helper()
	if testing.Short() {
		t.Skip("needs real PostgreSQL")
	}
	Tools(t)
	if _, twice := Parallel.LoadOrStore(t, true); !twice {
		t.Parallel()
	}
	n := int(nodeCount.Add(1))
	dir := OpenDir(t)
	// Addresses repeat after 254 servers. By then, the earlier server has almost always ended.
	address := fmt.Sprintf("127.%d.%d.%d", 64+os.Getpid()%128, (os.Getpid()>>7)%256, 1+(n-1)%254)
	l, err := net.Listen("tcp", address+":0")
	require.NoError(t, err)
	port := l.Addr().(*net.TCPAddr).Port
	_ = l.Close()
	cfg := host.Config{
		BinDir: Bin(), DataDir: filepath.Join(dir, "data"), RunDir: filepath.Join(dir, "run"),
		SocketDir: filepath.Join(dir, "sock"),
		Address:   address, Port: port, Superuser: "boss", ReplicationUser: "repl", SuperuserPassword: `s3:cr\et`,
		ReplicationPassword: "r:pl", Name: fmt.Sprintf("node %d", n),
		ServerLogFile: filepath.Join(dir, "log", "postgres.log"),
		Parameters:    map[string]string{"shared_buffers": "16MB", "max_connections": "40"},

		IsValueVisible: func(string) bool { return true },
	}
	for _, f := range edit {
		f(&cfg)
	}
	m, err := pgmanager.New(cfg, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	id := fsm.NodeID(fmt.Sprintf("%08x-aaaa-bbbb-cccc-%012d", n, n))
	return &Node{Instance: m, T: t, ID: id, Dir: dir}
}

// Member returns the record from which the names of the node's slot and WAL receiver are derived.
func (n *Node) Member() fsm.Node { return fsm.Node{ID: n.ID} }

// OpenDir creates a directory that PostgreSQL's account can enter, which it cannot do with t.TempDir().
func OpenDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/tmp", "mpg")
	if err == nil {
		err = os.Chmod(dir, 0o755) //nolint:gosec // see above
	}
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// Timeout limits a step that takes a second or two on an idle machine.
const Timeout = 2 * time.Minute

// Ctx returns a context that ends after Timeout.
func (n *Node) Ctx() context.Context {
	ctx, cancel := context.WithTimeout(n.T.Context(), Timeout)
	n.T.Cleanup(cancel)
	return ctx
}

// Must fails the test if err is not nil.
func (n *Node) Must(err error) {
	n.T.Helper()
	require.NoError(n.T, err)
}

// Start runs the postmaster and waits until it answers.
func (n *Node) Start() {
	n.T.Helper()
	n.Launch()
	n.Observe()
}

// Launch starts the postmaster as the sentinel would, without waiting.
func (n *Node) Launch() {
	n.T.Helper()
	s, err := n.Starter.Prepare(n.Ctx())
	n.Must(err)
	n.LaunchCommand(s)
}

// LaunchCommand starts the postmaster with the given command line, without waiting.
func (n *Node) LaunchCommand(s pgmanager.StartSpec) {
	n.T.Helper()
	log, err := os.OpenFile(s.LogFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	n.Must(err)
	defer log.Close()
	cmd := exec.Command(s.Argv[0], s.Argv[1:]...)
	cmd.Env, cmd.Dir, cmd.Stdout, cmd.Stderr = s.Env, s.Dir, log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	if os.Geteuid() != int(s.UID) {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: s.UID, Gid: s.GID, Groups: s.Groups}
	}
	n.Must(cmd.Start())
	n.Cmd = cmd
	n.T.Cleanup(func() { n.Stop(syscall.SIGQUIT) })
}

// Stop signals the postmaster and waits until it and all its children are gone.
func (n *Node) Stop(sig syscall.Signal) {
	if n.Cmd == nil {
		return
	}
	cmd := n.Cmd
	n.Cmd = nil
	n.Close()
	_ = cmd.Process.Signal(sig)
	_ = cmd.Process.Signal(syscall.SIGCONT)
	done := make(chan struct{})
	go func() { _ = cmd.Wait(); close(done) }()
	select {
	case <-done:
	case <-time.After(Timeout):
		_ = cmd.Process.Kill()
		<-done
	}
	n.waitGone()
}

// waitGone waits until no orphaned backend has the data directory as its working directory.
func (n *Node) waitGone() {
	deadline := time.Now().Add(Timeout)
	for {
		left := listProcessesIn(n.Host.DataDir)
		if len(left) == 0 {
			return
		}
		if time.Now().After(deadline) {
			for _, pid := range left {
				_ = syscall.Kill(pid, syscall.SIGKILL)
			}
			return
		}
		<-time.After(5 * time.Millisecond)
	}
}

func listProcessesIn(dir string) (pids []int) {
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		var pid int
		if k, _ := fmt.Sscanf(e.Name(), "%d", &pid); k != 1 {
			continue
		}
		if cwd, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid)); err == nil && cwd == dir {
			pids = append(pids, pid)
		}
	}
	return pids
}

// IsStreaming reports whether the observed standby is streaming WAL. It is a condition for Node.Eventually.
func IsStreaming(o pgmanager.Observation) bool {
	return o.Receiver != nil && o.Receiver.Status == "streaming"
}

// Eventually observes the server until ok accepts an observation, and returns that observation.
func (n *Node) Eventually(what string, ok func(pgmanager.Observation) bool) pgmanager.Observation {
	n.T.Helper()
	deadline := time.Now().Add(Timeout)
	for {
		o := n.Monitor.Observe(n.T.Context())
		if ok(o) {
			return o
		}
		if time.Now().After(deadline) {
			log, _ := os.ReadFile(n.Host.ServerLogFile)
			n.T.Fatalf("%s never %s; last seen %+v\n%s", n.Host.Name, what, o, Tail(string(log), 3000))
		}
		<-time.After(25 * time.Millisecond)
	}
}

// Observe waits until the server answers, and returns that observation. It retries because one observation may time
// out.
func (n *Node) Observe() pgmanager.Observation {
	n.T.Helper()
	return n.Eventually("answers", func(o pgmanager.Observation) bool { return o.Reachable })
}

// PromotionPoint waits until the server answers, and returns the new timeline of its last promotion, the parent
// timeline, and the LSN at which they diverge.
func (n *Node) PromotionPoint() (tl, parent fsm.Timeline, fork fsm.LSN) {
	n.T.Helper()
	n.Eventually("answers", func(pgmanager.Observation) bool {
		var err error
		tl, parent, fork, err = n.Server.PromotionPoint(n.Monitor.Observe(n.Ctx()))
		if err != nil && strings.Contains(err.Error(), "is not responding") {
			return false
		}
		n.Must(err)
		return true
	})
	return tl, parent, fork
}

// InterruptFirstCommit runs FirstCommit, cancels it after it has waited for standbys for a second, and returns its
// error.
func (n *Node) InterruptFirstCommit(e fsm.Epoch) error {
	n.T.Helper()
	ctx, cancel := context.WithCancel(n.Ctx())
	defer cancel()
	done := make(chan error, 1)
	go func() {
		done <- n.Server.FirstCommit(ctx, e)
	}()
	const waits = `SELECT EXISTS (SELECT FROM pg_stat_activity
		WHERE application_name = 'matriarch first commit' AND wait_event = 'SyncRep')`
	n.Eventually("waits for standbys", func(pgmanager.Observation) bool {
		return len(done) > 0 || Value[bool](n, waits)
	})
	select {
	case err := <-done:
		return err
	case <-time.After(time.Second):
	}
	cancel()
	return <-done
}

// ExpectCannotReconnect terminates the walreceiver of the standby s, and fails the test if the standby can reconnect to
// this node.
func (n *Node) ExpectCannotReconnect(s *Node) {
	n.T.Helper()
	ended := map[int]bool{} // The old walsenders may take a while to notice that the walreceiver is gone.
	for _, sender := range n.Observe().Senders {
		ended[sender.PID] = true
	}
	s.Must(s.Host.Postmaster.TerminateWALReceiver(s.Ctx()))
	begun := time.Now()
	for left := 1; left > 0 || time.Since(begun) < time.Second; <-time.After(20 * time.Millisecond) {
		o := n.Observe()
		left = len(o.Senders)
		for _, sender := range o.Senders {
			if !ended[sender.PID] || time.Since(begun) > Timeout {
				n.T.Fatalf("the standby reconnected without a credential: %+v", o.Senders)
			}
		}
	}
}

// Tail returns the last n bytes of s.
func Tail(s string, n int) string { return s[max(0, len(s)-n):] }

// Apply applies a configuration and reloads it.
func (n *Node) Apply(c settings.Desired) {
	n.T.Helper()
	_, err := n.Applier.Apply(c)
	n.Must(err)
	n.Must(n.Applier.Reload(n.Ctx()))
}

// Promote promotes the server as the sentinel would, and waits for the end of the promotion.
func (n *Node) Promote() {
	n.T.Helper()
	n.SQL("SELECT pg_promote(true, 30)")
	n.Eventually("became primary", func(o pgmanager.Observation) bool { return o.Reachable && !o.InRecovery })
}

// SQL runs a statement in a new session.
func (n *Node) SQL(q string, args ...any) {
	n.T.Helper()
	c, err := n.Sessions.Connect(n.Ctx())
	n.Must(err)
	defer pgxutil.Close(c)
	_, err = c.Exec(n.Ctx(), q, args...)
	require.NoError(n.T, err, q)
}

// Value runs a query in a new session, and returns its single value.
func Value[T any](n *Node, q string, args ...any) T {
	n.T.Helper()
	c, err := n.Sessions.Connect(n.Ctx())
	n.Must(err)
	defer pgxutil.Close(c)
	var v T
	require.NoError(n.T, c.QueryRow(n.Ctx(), q, args...).Scan(&v), q)
	return v
}

// template is a data directory that initdb has created once. Nodes with the default settings copy it.
var template struct {
	sync.Once
	dir string
}

// Main runs the tests of a package, and removes their template afterwards. It then calls cleanups.
func Main(m *testing.M, cleanups ...func()) {
	code := m.Run()
	for _, cleanup := range cleanups {
		cleanup()
	}
	if template.dir != "" {
		_ = os.RemoveAll(template.dir)
	}
	os.Exit(code)
}

// CopyDB initializes the data directory by copying a template, which is ten times faster than initdb.
func (n *Node) CopyDB() {
	n.T.Helper()
	template.Do(func() {
		dir, err := os.MkdirTemp("/tmp", "mpg-template")
		n.Must(err)
		n.Must(os.Chmod(dir, 0o755)) //nolint:gosec // PostgreSQL's account passes through it
		template.dir = dir
		made := n.Host.DataDir + ".template"
		n.Must(n.Data.CreateSibling(made))
		n.Must(n.Initializer.CreateCluster(n.Ctx(), made, rebuild.InitSpec{}))
		n.Must(exec.Command("cp", "-a", made, filepath.Join(dir, "data")).Run())
	})
	tmp := n.Host.DataDir + ".initdb"
	n.Must(n.Data.CreateSibling(tmp))
	n.Must(exec.Command("cp", "-a", filepath.Join(template.dir, "data")+"/.", tmp).Run())
	id, err := host.SystemIDOf(n.Host.Account, tmp)
	n.Must(errors.Join(
		err, settings.MakeStandby(n.Host, tmp), n.State.MarkFinished(id, nil), n.Data.MoveIntoPlace(tmp),
	))
}

// Primary returns a running primary of epoch 1 that admits cluster members.
func Primary(t *testing.T, edit ...func(*host.Config)) *Node {
	t.Helper()
	n := NewNode(t, edit...)
	if len(edit) > 0 {
		_, err := n.Initializer.InitDB(n.Ctx())
		n.Must(err)
	} else {
		n.CopyDB()
	}
	n.Start()
	n.Apply(settings.Desired{Phase: pgformat.Members, Nodes: Everyone})
	n.Promote()
	n.Must(n.State.SetLineage(map[fsm.Timeline]fsm.Epoch{2: Epoch(1)}))
	n.Must(n.Roles.Ensure(n.Ctx()))
	return n
}

// Upstream writes the credentials with which the standby s follows this node in epoch e, and returns the connection
// details.
func (n *Node) Upstream(s *Node, e fsm.Epoch) host.Upstream {
	s.T.Helper()
	pass, err := s.Credentials.WriteCredential(e, pgformat.Passwords)
	s.Must(err)
	l, err := n.State.Read()
	s.Must(err)
	return host.Upstream{
		Lineage: l.Lineage, Host: n.Host.Address, Port: n.Host.Port,
		AppName: pgformat.AppName(s.Member(), e), Slot: pgformat.SlotName(s.Member()), PassFile: pass, Epoch: e,
	}
}

// Follow starts n as a standby of primary and waits until it streams.
func (n *Node) Follow(primary *Node, e fsm.Epoch) {
	n.T.Helper()
	_, err := primary.Slots.EnsureMembers(primary.Ctx(), []string{pgformat.SlotName(n.Member())})
	primary.Must(err)
	up := primary.Upstream(n, e)
	if n.Cmd == nil {
		_, err := n.Applier.Apply(settings.Desired{Phase: pgformat.Members, Nodes: Everyone, Upstream: &up})
		n.Must(err)
		n.Start()
	} else {
		n.Apply(settings.Desired{Phase: pgformat.Members, Nodes: Everyone, Upstream: &up})
	}
	n.Eventually("streams", IsStreaming)
}

// Clone returns a running standby that was cloned from the node n.
func Clone(t *testing.T, n *Node, e fsm.Epoch) *Node {
	t.Helper()
	s := NewNode(t)
	_, err := n.Slots.EnsureMembers(n.Ctx(), []string{pgformat.SlotName(s.Member())})
	n.Must(err)
	s.Must(s.Cloner.Clone(s.Ctx(), rebuild.Source{Upstream: n.Upstream(s, e)}, false, nil))
	s.Follow(n, e)
	return s
}

// Login tries to log in over TCP. It returns the SQLSTATE of the failure, or "" on success.
func (n *Node) Login(user, password, db string) string {
	n.T.Helper()
	conninfo := fmt.Sprintf("host=%s port=%d dbname=%s sslmode=disable", n.Host.Address, n.Host.Port, db)
	cfg, err := pgx.ParseConfig(conninfo)
	n.Must(err)
	cfg.User, cfg.Password = user, password
	c, err := pgx.ConnectConfig(n.Ctx(), cfg)
	if err == nil {
		pgxutil.Close(c)
		return ""
	}
	var pg interface{ SQLState() string }
	if errors.As(err, &pg) {
		return pg.SQLState()
	}
	return err.Error()
}

// Contains fails the test unless the message of err contains all words.
func Contains(t *testing.T, err error, words ...string) {
	t.Helper()
	if err == nil {
		t.Fatalf("no error, want one that says %q", words)
	}
	for _, w := range words {
		if !strings.Contains(err.Error(), w) {
			t.Fatalf("error %q does not say %q", err, w)
		}
	}
}

// Exists reports whether a file exists.
func Exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// Bin returns the directory of the programs to test, from MATRIARCH_PG_BIN. It is empty for the distribution's newest.
func Bin() string { return os.Getenv("MATRIARCH_PG_BIN") }

// Tools returns the programs to test. It skips the test if PostgreSQL is not installed, but fails it if
// MATRIARCH_PG_BIN names an unusable directory.
func Tools(t *testing.T) host.Tools {
	t.Helper()
	tools, err := host.FindTools(Bin())
	if err != nil && Bin() != "" {
		t.Fatalf("MATRIARCH_PG_BIN: %v", err)
	}
	if err != nil {
		t.Skipf("needs PostgreSQL: %v", err)
	}
	return tools
}
