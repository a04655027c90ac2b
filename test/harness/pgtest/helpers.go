package pgtest

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/util/osuser"
	"matriarch/pgmanager"
	"matriarch/pgmanager/adopt"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
	"matriarch/transport/pki"
)

// WriteFile writes a file that PostgreSQL's account can read, and returns its path.
func (n *Node) WriteFile(name, text string) string {
	n.T.Helper()
	path := filepath.Join(n.Dir, name)
	n.Must(os.WriteFile(path, []byte(text), 0o644))
	return path
}

// AwaitAdmitted waits until the server admits exactly the roles in want, a space-separated subset of "app bob".
func (n *Node) AwaitAdmitted(want string) {
	n.T.Helper()
	n.Eventually("admits only: "+want, func(pgmanager.Observation) bool {
		var admitted []string
		for _, role := range []string{"app", "bob"} {
			if n.Login(role, "x", "postgres") == "" {
				admitted = append(admitted, role)
			}
		}
		return strings.Join(admitted, " ") == want
	})
}

// Maintain runs one round of maintenance of the server's access rules.
func (n *Node) Maintain() {
	n.T.Helper()
	n.Must(n.Access.Maintain(n.Ctx()))
}

// NewForeignNode returns a node whose data directory Matriarch did not create. It has its own access rules and
// settings.
func NewForeignNode(t *testing.T, conf ...string) *Node {
	t.Helper()
	n := NewNode(t, func(c *host.Config) { c.Parameters = nil })
	n.Must(n.Host.MakeConfiguredDir(n.Host.DataDir, 0o700))
	n.Must(n.Host.MakeConfiguredDir(n.Host.SocketDir, 0o755))
	args := []string{"-D", n.Host.DataDir, "-U", n.Host.Account.Name, "--auth=peer", "-N"}
	_, err := n.Host.Run(n.Ctx(), host.Command{Name: "initdb", Args: args})
	n.Must(err)
	conf = append([]string{
		fmt.Sprintf("port = %d", n.Host.Port), "listen_addresses = '" + n.Host.Address + "'",
		"unix_socket_directories = '" + n.Host.SocketDir + "'",
		"max_connections = 60", "shared_buffers = 16MB", "log_statement = all",
	}, conf...)
	n.Edit("postgresql.conf", func(old string) string { return old + strings.Join(conf, "\n") + "\n" })
	n.Edit("pg_hba.conf", func(old string) string {
		return "# an application\nhost all app 127.0.0.0/8 md5 # with its password\n" + old
	})
	return n
}

// Edit replaces the content of a file in the data directory with the result of change.
func (n *Node) Edit(file string, change func(string) string) {
	n.T.Helper()
	path := filepath.Join(n.Host.DataDir, file)
	old, err := os.ReadFile(path)
	n.Must(err)
	n.Must(os.WriteFile(path, []byte(change(string(old))), 0o600))
}

// StartUnmanaged starts the postmaster without Matriarch, as before an adoption, and waits until it answers.
func (n *Node) StartUnmanaged(args ...string) {
	n.T.Helper()
	log, err := os.Create(filepath.Join(n.Dir, "users.log"))
	n.Must(err)
	defer log.Close()
	cmd := exec.Command(n.Host.Tools().Path("postgres"), append([]string{"-D", n.Host.DataDir}, args...)...)
	cmd.Env, cmd.Dir, cmd.Stdout, cmd.Stderr = n.Host.ToolEnvironment(), "/", log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Setsid: true, Pdeathsig: syscall.SIGKILL, Credential: n.Host.Account.Credential(),
	}
	n.Must(cmd.Start())
	n.Cmd = cmd
	n.T.Cleanup(func() { n.Stop(syscall.SIGQUIT) })
	n.SQLAsOwner(`SELECT 1`)
}

// SQLAsOwner runs SQL with psql as PostgreSQL's OS user, and returns the output. It retries until the server is
// reachable.
func (n *Node) SQLAsOwner(sql string) string {
	n.T.Helper()
	for deadline := time.Now().Add(Timeout); ; <-time.After(20 * time.Millisecond) {
		server := adopt.Adoption{SocketDir: n.Host.SocketDir, Port: n.Host.Port}
		out, err := n.Adopter.Psql(n.Ctx(), server, n.Host.SessionSettings("psql"), sql)
		if err == nil {
			return out
		}
		if time.Now().After(deadline) || !strings.Contains(err.Error(), "connection to server") {
			log, _ := os.ReadFile(filepath.Join(n.Dir, "users.log"))
			n.T.Fatalf("%v\n%s", err, log)
		}
	}
}

// Adopt inspects and adopts the node's existing server, and returns the result of the inspection.
func (n *Node) Adopt() adopt.Adoption {
	n.T.Helper()
	a, err := n.Adopter.Inspect(n.Ctx())
	n.Must(err)
	n.Must(n.Adopter.Adopt(n.Ctx(), a))
	return a
}

// Archiving is a server configuration with WAL archiving enabled.
var Archiving = settings.Desired{
	Phase: pgformat.Members, Nodes: Everyone, Cluster: settings.ClusterParameters{BackupTool: "a tool"},
}

// ToolsWith creates a directory of programs in which one program is replaced by a script.
func ToolsWith(t *testing.T, from host.Tools, name, script string) string {
	t.Helper()
	dir, err := os.MkdirTemp("/tmp", "mpgbin")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o755); err != nil { //nolint:gosec // postgres has to traverse it
		t.Fatal(err)
	}
	for _, n := range host.RequiredPrograms {
		if n != name {
			require.NoError(t, os.Symlink(from.Path(n), filepath.Join(dir, n)))
		}
	}
	if err := os.WriteFile(filepath.Join(dir, name), []byte(script), 0o755); err != nil { //nolint:gosec // a program
		t.Fatal(err)
	}
	return dir
}

// CopyFromCheckout copies a file or directory to where PostgreSQL's account can read and run it, and returns the new
// path. That account cannot reach a checkout in a private home directory.
func CopyFromCheckout(t *testing.T, path string) string {
	t.Helper()
	dir := OpenDir(t)
	// A child process writes the copy, because a file that is open for writing during a fork cannot be executed.
	out, err := exec.CommandContext(t.Context(), "cp", "-R", path, dir).CombinedOutput()
	require.NoError(t, err, "could not copy %s: %s", path, out)
	return filepath.Join(dir, filepath.Base(path))
}

// MakeDir creates a directory that PostgreSQL's account owns, and returns its path.
func (n *Node) MakeDir(name string) string {
	n.T.Helper()
	path := filepath.Join(n.Dir, name)
	n.Must(errors.Join(os.Mkdir(path, 0o700), os.Chown(path, int(n.Host.Account.UID), int(n.Host.Account.GID))))
	return path
}

// FakeNode is a node without PostgreSQL. Its data directory, its pg_wal and a tablespace are links to other disks.
type FakeNode struct {
	*pgmanager.Instance
	T    *testing.T
	Base string
}

// NewFakeNode creates the directories of a FakeNode.
func NewFakeNode(t *testing.T) *FakeNode {
	base := t.TempDir()
	h := &FakeNode{T: t, Base: base, Instance: pgmanager.Assemble(&host.Host{
		DataDir: filepath.Join(base, "pgdata"), RunDir: filepath.Join(base, "run"),
		SocketDir: filepath.Join(base, "sock"), Port: 5432,
		Log: slog.New(slog.DiscardHandler), Account: osuser.Account{UID: uint32(os.Geteuid())},
	})}
	h.Host.Postmaster = host.NewPostmaster(h.Host)
	h.Host.SetTools(host.Tools{Version: 150000}) // The node must not look for installed programs.
	h.link("big/data", "pgdata")
	h.file("big/data/PG_VERSION", "15\n")
	h.file("big/data/precious", "old")
	h.file("big/data/global/pg_control", "")
	h.file("ts/PG_15_1/rows", "old")
	h.link("ts", "big/data/pg_tblspc/16384")
	h.file("wal/000000010000000000000001", "old")
	h.file("wal/archive_status/000000010000000000000001.done", "")
	h.file("wal/lost+found/x", "the disk's")
	h.file("ts/PG_14_1/rows", "another server's")
	h.link("wal", "big/data/pg_wal")
	return h
}

// Path returns the path of a file below the node's base directory.
func (h *FakeNode) Path(name string) string { return filepath.Join(h.Base, name) }

// Must fails the test if err is not nil.
func (h *FakeNode) Must(err error) {
	h.T.Helper()
	require.NoError(h.T, err)
}

func (h *FakeNode) file(name, text string) {
	h.T.Helper()
	h.Must(errors.Join(os.MkdirAll(filepath.Dir(h.Path(name)), 0o700), os.WriteFile(h.Path(name), []byte(text), 0o600)))
}

func (h *FakeNode) link(to, name string) {
	h.T.Helper()
	h.Must(errors.Join(os.MkdirAll(filepath.Dir(h.Path(name)), 0o700), os.Symlink(h.Path(to), h.Path(name))))
}

// Read returns the content of a file, or the error message if the file cannot be read.
func (h *FakeNode) Read(path ...string) string {
	b, err := os.ReadFile(filepath.Join(path...))
	if err != nil {
		return err.Error()
	}
	return string(b)
}

// SkipUnlessRoot skips a test that needs root.
func SkipUnlessRoot(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root has more rights than PostgreSQL's account")
	}
}

// ClusterID is the ID of the cluster in test certificates.
const ClusterID = "0aaaaaaa-0000-4000-8000-000000000001"

// NewCA creates the certificate authority of a cluster.
func NewCA(t *testing.T, cluster string) *pki.CA {
	t.Helper()
	ca, err := pki.NewCA(cluster, time.Now())
	require.NoError(t, err)
	return ca
}

// IssueCertificate issues a certificate as if the current time were now.
func IssueCertificate(t *testing.T, ca *pki.CA, p pki.PostgresCert, now time.Time) (cert, key []byte) {
	t.Helper()
	cert, key, err := ca.IssuePostgres(p, now)
	require.NoError(t, err)
	return cert, key
}

// UseToolsIn makes the node run PostgreSQL's programs from another directory.
func (n *Node) UseToolsIn(dir string) {
	n.Host.SetTools(host.Tools{Dir: dir, Version: n.Host.Tools().Version})
}
