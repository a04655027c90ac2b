package e2e

import (
	"crypto/tls"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/api/ui"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops/admin"
	"matriarch/test/harness/cluster"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// TestNoPrivilegeEscalation attacks a node as a viewer, as an operator and with an arbiter's certificate.
func TestNoPrivilegeEscalation(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	n1 := c.Bootstrap("n1")
	c.WaitHealthy()
	arbiter := c.JoinArbiter("third")
	c.WaitHealthy()
	dir := makePostgresDir(c, "canaries")
	const secret = "s3cr3t"
	write := func(name, content string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(content), 0o755); err != nil { //nolint:gosec // PostgreSQL has to run it.
			t.Fatal(err)
		}
		return path
	}
	// The users log in through the arbiter, which only redirects them.
	login := func(role string) func(...string) cluster.Result {
		line, _, _ := strings.Cut(n1.CLI("user", "add", role, "--role", role).Out, "\n")
		args := strings.Fields(line)[1:]
		args[1] = arbiter.Peer()
		index := c.State().Index
		c.Eventually("the arbiter knows the leader and the token", func() error {
			st, err := arbiter.Status()
			if err == nil && (st.Raft.Leader == "" || st.State == nil || st.State.Index < index) {
				err = errNotYet
			}
			return err
		})
		laptop := cluster.Laptop(t, t.TempDir())
		wantOutput(t, laptop(args...), true, "logged in to cluster")
		return laptop
	}
	viewer, operator := login("viewer"), login("operator")

	t.Run("a dry run reads no file", func(t *testing.T) {
		file := write("key", secret+"\n")
		// PostgreSQL knows include from version 16 on.
		for _, line := range []string{"@" + file + " all all all trust", "include " + file} {
			for _, user := range []func(...string) cluster.Result{viewer, operator} {
				r := user("config", "set", "--dry-run", "--add-hba", line)
				if r.Code == 0 || strings.Contains(r.Out+r.Err, secret) {
					t.Errorf("%s: %+v", line, r)
				}
			}
		}
	})

	t.Run("a viewer sees no secret value", func(t *testing.T) {
		mustRun(t, n1, "config", "set", "-p", "app.endpoint="+secret, "--yes", "--add-hba",
			`host all radius_user all radius radiusservers="127.0.0.1,127.0.0.2" radiussecrets="first, `+secret+`"`)
		for _, command := range []string{"config show", "config history", "--output json status n1"} {
			if r := viewer(strings.Fields(command)...); r.Code != 0 || strings.Contains(r.Out, secret) {
				t.Errorf("%s: %+v", command, r)
			}
		}
	})

	t.Run("an operator runs no program and loads no library", func(t *testing.T) {
		marker := filepath.Join(dir, "ran")
		program := write("program", "#!/bin/sh\ntouch "+marker+"\n")
		for _, command := range []string{
			"config set backup=" + program,
			"config set -p pgsodium.getkey_script=" + program,
			"config set -p lo_compat_privileges=on",
			"config set -p search_path=evil,pg_catalog",
			"slots add canary --type logical --database postgres --plugin auth_delay --wait 1s",
		} {
			wantOutput(t, operator(strings.Fields(command)...), false, "requires the admin role")
		}
		_, err := os.Stat(marker)
		require.Error(t, err, "the operator's program has run")
		wantOutput(t, operator("config", "set", "-p", "work_mem=9MB"), true, "work_mem")
	})

	t.Run("an arbiter changes nothing", func(t *testing.T) { attackWithArbiterKey(t, c, arbiter, n1) })

	t.Run("an arbiter's certificate opens no database", func(t *testing.T) {
		n1.Exec(cluster.Database, "CREATE ROLE owner LOGIN")
		mustRun(t, n1, "config", "set", "--yes", "--add-hba", "hostssl all owner all trust clientcert=verify-ca")
		for files, wantAdmitted := range map[string]bool{
			filepath.Join(n1.Dir, "pg/tls/replication"): true, filepath.Join(arbiter.Dir, "tls/node"): false,
		} {
			pair, err := tls.LoadX509KeyPair(files+".crt", files+".key")
			require.NoError(t, err)
			conn, err := tryLogin(t, n1, "owner", "", &tlsClient{net.ParseIP(arbiter.IP), &pair})
			if err == nil {
				conn.Close(t.Context())
			}
			if (err == nil) != wantAdmitted {
				t.Errorf("a login with %s.crt gives %v", files, err)
			}
		}
	})
}

// attackWithArbiterKey makes raw calls on a database node that is the Raft leader.
func attackWithArbiterKey(t *testing.T, c *cluster.Cluster, arbiter, target *cluster.Node) {
	certificate, err := statedir.Dir(arbiter.Dir).TLS()
	require.NoError(t, err)
	client := transport.NewClient(&transport.Dialer{Network: transport.TCP{}, Identity: certificate})
	defer client.Close()
	propose := func(command fsm.Command) consensus.ProposeRequest {
		data, err := fsm.Encode(command, "", time.Now())
		require.NoError(t, err)
		return consensus.ProposeRequest{Data: data}
	}
	token := fsm.Token{ID: "t1", Hash: pki.HashSecret("x"), Uses: 1, Expires: time.Now().Add(time.Hour)}
	eve := fsm.User{Name: "eve", Role: fsm.Admin, Token: &token}
	moved := c.State().Nodes[target.ID()]
	moved.API = "192.0.2.1:8008"
	for i, attack := range []struct {
		call    string
		request any
	}{
		{admin.Submit.Name, json.RawMessage(propose(fsm.UserPut{User: eve}).Data)},
		{consensus.Propose.Name, propose(fsm.UserLogin{Token: token.ID, Key: "sha256:00"})},
		{admin.Submit.Name, json.RawMessage(propose(fsm.TokenPut{Token: token}).Data)},
		{consensus.Propose.Name, propose(fsm.NodePut{Node: moved})},
		{ui.GetLoginCode.Name, ui.PageRequest{By: "root@n1"}},
		{admin.LocalParameters.Name, struct{}{}},
		{admin.Snapshot.Name, struct{}{}},
	} {
		err := client.Call(t.Context(), target.Peer(), "", attack.call, attack.request, nil)
		if err == nil || !strings.Contains(err.Error(), "permission denied") {
			t.Errorf("attack %d (%s): got %v", i, attack.call, err)
		}
	}
}
