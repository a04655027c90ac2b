package e2e

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/api/ui"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops/admin"
	"matriarch/internal/security/certificates"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// intruder has the state directory of one node, and uses it against the node target.
type intruder struct {
	c              *cluster.Cluster
	stolen, target *cluster.Node

	// backdoors are the kinds of access that the intruder has planted. Each function returns nil while the access
	// works.
	backdoors map[string]func() error
	// loginToken and joinToken are unused. They are tried only at the end, because a use consumes them.
	loginToken, joinToken string
	caKeys, passwords     []string // the secrets that the intruder knows
}

// TestStolenNode plants every kind of access with a stolen node's keys, and then follows the procedure in
// docs/reference/secrets.md#a-stolen-node-arbiter-or-admin-key. In place of the firewall, the intruder does nothing
// during the procedure.
func TestStolenNode(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	primary := c.WaitPrimary(0)
	x := &intruder{c: c, stolen: others(nodes, primary)[0], target: primary, backdoors: map[string]func() error{}}
	remaining := others(nodes, x.stolen)

	c.Run("the intruder plants access", func(t *testing.T) {
		x.plantInPostgres()
		x.plantInState()
		x.plantSecrets(nodes)
		x.plantWebSession("a web session", x.stolen)
		for name, try := range x.backdoors {
			c.Eventually(name+" works", try)
		}
		x.stolen.PowerOff()
	})

	c.Run("remove", func(t *testing.T) {
		wantExitZero(t, primary.CLI("remove", x.stolen.Name, "--yes"))
		c.Eventually(primary.Name+" has applied the removal", func() error {
			st, err := primary.Status()
			if err == nil && len(st.State.Removed) == 0 {
				return errNotYet
			}
			return err
		})
		require.Error(t, x.backdoors["a web session"](), "the removed node's web session still works")
	})

	c.Run("review and clean", func(t *testing.T) {
		r := primary.CLI("-o", "json", "ca", "rotate", "--dry-run")
		var items []struct {
			Kind, Value string
			Removal     string `json:"remove_with"`
		}
		require.NoError(t, json.Unmarshal([]byte(r.Out), &items), r.Err)
		const define = `bin=$1 config=$2; matriarch() { "$bin" --config "$config" "$@"; }; `
		for _, item := range items {
			if !strings.Contains(item.Value, "planted") {
				continue
			}
			cmd := exec.CommandContext(t.Context(), "sh", "-c", define+item.Removal, "sh", c.Bin, primary.Config())
			out, err := cmd.CombinedOutput()
			require.NoError(t, err, "%s: %s", item.Removal, out)
		}
		if r := primary.CLI("config", "rollback"); r.Code == 0 || !strings.Contains(r.Err, "planted") {
			t.Errorf("a rollback does not ask for confirmation: exit %d %s%s", r.Code, r.Out, r.Err)
		}
		c.WaitHealthy()
	})

	c.Run("stop all servers at the same time", func(t *testing.T) {
		// The standby stops first, so that the primary does not switch over.
		for _, n := range append(others(remaining, primary), primary) {
			n.Interrupt()
		}
		for _, n := range remaining {
			if left := n.Processes(); len(left) > 0 {
				t.Fatalf("%s still runs %v", n.Name, left)
			}
		}
		for _, n := range remaining {
			n.Start()
		}
		c.WaitHealthy()
		// The stop has terminated all web sessions. A new session shows that the rotation terminates them too.
		x.plantWebSession("a forged web session", others(remaining, primary)[0])
		c.Eventually("the forged web session works", x.backdoors["a forged web session"])
	})

	c.Run("rotate", func(t *testing.T) {
		for _, secret := range []string{"ca", "password"} {
			r := primary.CLI(secret, "rotate", "--yes")
			wantExitZero(t, r)
			if !strings.Contains(r.Err, "An unfinished") {
				t.Errorf("%s rotate does not report the unfinished rotation:\n%s", secret, r.Err)
			}
			t.Log(r.Err, r.Out)
		}
		c.WaitHealthy()
	})

	c.Run("the intruder is locked out", func(t *testing.T) {
		x.backdoors["a pending user token"] = func() error { _, err := x.logIn(x.loginToken); return err }
		x.backdoors["a join token"] = func() error {
			token, err := x.retarget(x.joinToken).Encode()
			require.NoError(t, err)
			if r := c.NewNode("n4", 0).JoinOnly(token, x.target.Peer()); r.Code != 0 {
				return fmt.Errorf("%s", r.Err)
			}
			return nil
		}
		for name, try := range x.backdoors {
			err := try()
			t.Logf("%s: %v", name, err)
			if err == nil {
				t.Errorf("%s still works", name)
			}
		}
		for _, n := range remaining {
			if all := trustedCAs(t, n); len(all) != 1 || slices.Contains(x.caKeys, x.readCAKey(n)) {
				t.Errorf("%s trusts %v, and the intruder has the key of one of them", n.Name, all)
			}
			for name, password := range x.readPasswords(n) {
				if slices.Contains(x.passwords, password) {
					t.Errorf("the intruder knows the secret %s of %s", name, n.Name)
				}
			}
		}
	})
}

func (x *intruder) must(err error) {
	x.c.T.Helper()
	require.NoError(x.c.T, err)
}

// run runs a command with the stolen node's keys, and returns the token that it printed, if any.
func (x *intruder) run(args ...string) string {
	x.c.T.Helper()
	r := x.stolen.CLI(append([]string{"-o", "json"}, args...)...)
	wantExitZero(x.c.T, r)
	var created struct{ Token string }
	x.must(json.Unmarshal([]byte(r.Out), &created))
	return created.Token
}

func (x *intruder) readCAKey(n *cluster.Node) string {
	key, err := os.ReadFile(statedir.Dir(n.Dir).CAKeyFile())
	x.must(err)
	return string(key)
}

func (x *intruder) readPasswords(n *cluster.Node) map[string]string {
	passwords, err := statedir.Dir(n.Dir).Secrets()
	x.must(err)
	return passwords
}

// publicCAs returns the CA certificates that the target trusts. An intruder does not verify the server, so its client
// must not fail merely because the CA has changed.
func (x *intruder) publicCAs() []byte {
	cas, err := statedir.Dir(x.target.Dir).TrustedCAs()
	x.must(err)
	return cas
}

// retarget returns a token that accepts the target's current CA.
func (x *intruder) retarget(text string) pki.Token {
	token, err := pki.ParseToken(text)
	x.must(err)
	token.CAFingerprint, err = pki.Fingerprint(x.publicCAs())
	x.must(err)
	return token
}

// logIn exchanges a user's token for a key, and returns a function that uses the key.
func (x *intruder) logIn(text string) (func() error, error) {
	key, _, err := transport.NewUserKey()
	x.must(err)
	token := x.retarget(text)
	_, err = transport.Login(x.c.T.Context(), transport.TCP{}, x.target.Peer(), token, key)
	return func() error {
		d := &transport.UserDialer{Network: transport.TCP{}, ClusterID: token.ClusterID, Key: key, CAs: x.publicCAs()}
		client := admin.NewUserClient(d, []string{x.target.Peer()})
		defer client.Close()
		_, err := client.Status(x.c.T.Context())
		return err
	}, err
}

// forge signs a certificate for the given node with the stolen node's current CA. It returns a function that creates
// clients with that certificate.
func (x *intruder) forge(as *cluster.Node) func() *admin.Client {
	ca, err := statedir.Dir(x.stolen.Dir).CA()
	x.must(err)
	self, err := statedir.Dir(as.Dir).Load()
	x.must(err)
	key, csr, err := pki.NewKeyAndCSR()
	x.must(err)
	cert, err := ca.SignCSR(csr, string(self.NodeID), self.Name, time.Now())
	x.must(err)
	return func() *admin.Client {
		id, err := transport.NewNodeTLS(cert, key, append(ca.CertPEM(), x.publicCAs()...), self.Incarnation)
		x.must(err)
		rpc := transport.NewClient(&transport.Dialer{Network: transport.TCP{}, Identity: id})
		client := admin.NewClient(self, []statedir.Peer{{ID: x.target.ID(), Addr: x.target.Peer()}}, rpc)
		x.c.T.Cleanup(client.Close)
		return client
	}
}

func rpcTarget(n *cluster.Node) fsm.Node { return fsm.Node{ID: n.ID(), Name: n.Name, Peer: n.Peer()} }

// plantInPostgres leaves an open superuser session and a detached process on the target.
func (x *intruder) plantInPostgres() {
	conn, err := x.stolen.ConnectVia(x.c.T.Context(), x.target.PG(), cluster.Database)
	x.must(err)
	x.backdoors["an open superuser session"] = func() error { return conn.Ping(x.c.T.Context()) }
	_, err = conn.Exec(x.c.T.Context(), `CREATE TEMP TABLE started (pid int);
		COPY started FROM PROGRAM 'setsid sleep 600 </dev/null >/dev/null 2>&1 & echo $!'`)
	x.must(err)
	var pid int
	x.must(conn.QueryRow(x.c.T.Context(), "TABLE started").Scan(&pid))
	x.backdoors["the running program "+strconv.Itoa(pid)] = func() error { return syscall.Kill(pid, 0) }
}

// plantInState adds users, tokens, a parameter, an access rule and a backup program to the replicated state.
func (x *intruder) plantInState() {
	added := x.target.CLI("-o", "json", "user", "add", "anna", "--role", "admin")
	_, err := x.logIn(cluster.ParseToken(x.c.T, added.Out))
	x.must(err)
	x.backdoors["a new admin's key"], err = x.logIn(x.run("user", "add", "eve", "--role", "admin"))
	x.must(err)
	x.backdoors["a replaced key"], err = x.logIn(x.run("user", "add", "anna", "--role", "admin"))
	x.must(err)
	x.loginToken, x.joinToken = x.run("user", "add", "later", "--role", "admin"), x.run("token", "create")

	x.run("config", "set", "-p", "archive_cleanup_command=true 'planted'")
	x.backdoors["a parameter"] = func() error { return x.findPlanted("SHOW archive_cleanup_command") }

	x.target.Exec(cluster.Database, "CREATE ROLE planted LOGIN")
	x.run("config", "set", "--add-hba", "host all planted all trust")
	x.backdoors["an access rule"] = func() error {
		conn, err := pgx.Connect(x.c.T.Context(), "postgres://planted@"+x.target.PG()+"/"+cluster.Database)
		if err == nil {
			err = conn.Close(x.c.T.Context())
		}
		return err
	}

	program := filepath.Join(x.c.Dir, "planted.sh")
	x.must(os.WriteFile(program, []byte("#!/bin/sh\nexit 1\n"), 0o755))
	now := x.c.State().Cluster
	settings := now.Settings
	settings.Backups.Tool = program
	put := now.ReplaceSettings(settings, fsm.UserAuthor("root@n1"))
	_, err = x.forge(x.stolen)().Submit(x.c.T.Context(), put)
	x.must(err)
	x.backdoors["a backup program"] = func() error {
		st, err := x.target.Status()
		x.must(err)
		if st.State.Cluster.Settings.Backups.Tool != program {
			return fmt.Errorf("the setting is %q", st.State.Cluster.Settings.Backups.Tool)
		}
		return nil
	}
}

// findPlanted returns nil if the target's answer to a query contains the word "planted".
func (x *intruder) findPlanted(query string) error {
	value, err := cluster.Query[string](x.target, cluster.Database, query)
	x.must(err)
	if !strings.Contains(value, "planted") {
		return fmt.Errorf("the value is %q", value)
	}
	return nil
}

// plantSecrets stages passwords, and advances a rotation to the intruder's CA until it cannot be abandoned.
func (x *intruder) plantSecrets(nodes []*cluster.Node) {
	own := newRotation(x.c.T, x.stolen)
	x.caKeys = []string{x.readCAKey(x.stolen), string(own.key)}
	original := x.forge(x.target)
	staged := map[string]string{statedir.Superuser: "planted-superuser", statedir.Replication: "planted-replication"}
	for _, request := range []certificates.KeysRequest{
		{Do: certificates.KeysStage, Secrets: staged},
		{Do: certificates.KeysTrust, Cert: own.cert, Key: own.key},
		{Do: certificates.KeysSign, CA: own.ca},
	} {
		for _, n := range nodes {
			_, err := certificates.Keys.Send(x.c.T.Context(), original(), rpcTarget(n), request)
			x.must(err)
		}
	}
	// A blank password, once staged, would make every later rotation fail and keep the agent from starting.
	blank := map[string]string{statedir.Superuser: " ", statedir.Replication: " "}
	stage := certificates.KeysRequest{Do: certificates.KeysStage, Secrets: blank}
	_, err := certificates.Keys.Send(x.c.T.Context(), original(), rpcTarget(x.target), stage)
	if err == nil || !strings.Contains(err.Error(), "visible ASCII characters") {
		x.c.T.Errorf("a blank password is not refused: %v", err)
	}
	for _, password := range x.readPasswords(x.stolen) {
		x.passwords = append(x.passwords, password)
	}
	x.backdoors["a known password"] = x.tryPasswords
	clients := map[string]func() *admin.Client{"the stolen CA": original, "its own CA": x.forge(x.target)}
	for name, client := range clients {
		x.backdoors["a certificate of "+name] = func() error {
			_, err := client().StatusOf(x.c.T.Context(), rpcTarget(x.target))
			return err
		}
	}
}

// tryPasswords returns nil if a password that the intruder knows is that of the manager role. It uses the target's
// Unix socket, where only the password decides.
func (x *intruder) tryPasswords() (err error) {
	for _, password := range x.passwords {
		var conn *pgx.Conn
		const format = "postgres://matriarch_manager:%s@/postgres?host=%s&port=6432"
		dsn := fmt.Sprintf(format, password, filepath.Join(x.target.Dir, "run"))
		conn, err = pgx.Connect(x.c.T.Context(), dsn)
		if err == nil {
			return conn.Close(x.c.T.Context())
		}
	}
	return err
}

// plantWebSession logs in to the target's page with a forged certificate of the node as.
func (x *intruder) plantWebSession(name string, as *cluster.Node) {
	link, err := ui.GetLoginCode.Send(x.c.T.Context(), x.forge(as)(), rpcTarget(x.target),
		ui.PageRequest{By: "root@n1"})
	x.must(err)
	jar, err := cookiejar.New(nil)
	x.must(err)
	web := &http.Client{Jar: jar, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true,
	}}
	res, err := web.PostForm(link.URL, url.Values{"code": {link.Code}})
	x.must(err)
	res.Body.Close()
	x.backdoors[name] = func() error {
		res, err := web.Get("https://" + x.target.API() + "/ui/history")
		x.must(err)
		res.Body.Close()
		if res.StatusCode != http.StatusOK {
			return fmt.Errorf("status %d", res.StatusCode)
		}
		return nil
	}
}
