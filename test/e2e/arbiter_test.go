package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops/admin"
	"matriarch/internal/security/certificates"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/transport"
)

// TestArbiter checks that a cluster of two database nodes and an arbiter survives the loss of any one node, and that
// the arbiter stores none of the database nodes' secrets.
func TestArbiter(t *testing.T) {
	full.Only(t)
	t.Parallel()
	c := cluster.New(t)
	n1 := c.Bootstrap("n1")
	n2 := c.Join(0, "n2")[0]
	third := c.JoinArbiter("third", "--zone", "c")
	c.WaitHealthy()
	w := c.Write(0)

	c.Run("votes and has no secrets", func(t *testing.T) {
		wantNoSecrets(t, third, n1)
		wantOutputs := map[string]string{
			"list":         "Arbiter",
			"status third": "Arbiter, running",
			"topology":     "third  arbiter, running",
		}
		for command, want := range wantOutputs {
			if r := third.CLI(strings.Fields(command)...); r.Code != 0 || !strings.Contains(r.Out, want) {
				t.Errorf("%s: exit %d, no %q in\n%s%s", command, r.Code, want, r.Out, r.Err)
			}
		}
		snapshot := filepath.Join(c.Dir, "snapshot")
		for _, command := range []string{"recover --confirm third", "snapshot save " + snapshot, "psql", "uninstall"} {
			r := third.CLI(strings.Fields(command)...)
			if r.Code == 0 || !strings.Contains(r.Err, "this host is an arbiter") {
				t.Errorf("%s: exit %d %s%s", command, r.Code, r.Out, r.Err)
			}
		}
		_, err := requestPasswords(t, third, n1)
		require.ErrorContains(t, err, "an arbiter may not", "the arbiter's request for the passwords was not refused")
		waitAPIResponse(c, third, "/cluster", `"role":"arbiter"`)
		waitAPIResponse(c, third, "/metrics", "matriarch_arbiter{")
	})

	for _, lost := range []string{"arbiter", "standby", "primary"} {
		c.Run("without the "+lost, func(t *testing.T) {
			p, epoch := c.WaitPrimary(0), c.GroupState(0).Epoch
			standby := others(c.Nodes, p, third)[0]
			victim := map[string]*cluster.Node{"arbiter": third, "standby": standby, "primary": p}[lost]
			victim.PowerOff()
			if lost == "primary" {
				c.WaitPrimary(0, p)
			} else if !staysUp(p, 2*ttl) {
				t.Errorf("%s stopped without the %s", p.Name, lost)
			}
			w.WaitAck()
			if e := c.GroupState(0).Epoch; lost != "primary" && e != epoch {
				t.Errorf("the primary changed: epoch %s, then %s", epoch, e)
			}
			if l := c.Leader(); l == third {
				c.WaitState("the arbiter transfers Raft leadership", func(st view.Status) error {
					if st.Node == third.ID() {
						return errors.New("the arbiter is still the leader")
					}
					return nil
				})
			}
			victim.Start()
			c.WaitHealthy()
		})
	}

	c.Run("CA rotation", func(t *testing.T) {
		if r := third.CLI("ca", "rotate", "--yes"); r.Code == 0 || !strings.Contains(r.Err, "an arbiter may not") {
			t.Errorf("from the arbiter: exit %d %s%s", r.Code, r.Out, r.Err)
		}
		before := trustedCAs(t, third)
		for _, command := range []string{"ca rotate --yes", "certificates renew", "password rotate --yes"} {
			if r := n1.CLI(strings.Fields(command)...); r.Code != 0 {
				t.Fatalf("%s: exit %d %s%s", command, r.Code, r.Out, r.Err)
			}
		}
		if now := trustedCAs(t, third); slices.Equal(now, before) || !slices.Equal(now, trustedCAs(t, n2)) {
			t.Errorf("the arbiter trusts %v, %s trusts %v", now, n2.Name, trustedCAs(t, n2))
		}
		wantNoSecrets(t, third, n1)
		third.Stop()
		third.Start()
		c.WaitHealthy()
		w.WaitAck()
	})

	c.Run("leaves the cluster", func(t *testing.T) {
		if r := third.CLI("leave", "--yes"); r.Code != 0 {
			t.Fatalf("exit %d %s%s", r.Code, r.Out, r.Err)
		}
		if code := third.WaitExit(); code != 0 {
			t.Errorf("the arbiter exited with code %d", code)
		}
		c.WaitState("one voter is left", func(st view.Status) error {
			if f := view.NewCluster(st); len(f.Raft.Voters) != 1 || len(f.Members) != 2 {
				return fmt.Errorf("voters %v, %d members", f.Raft.Voters, len(f.Members))
			}
			return nil
		})
		w.WaitAck()
	})
	w.Check()
}

// wantNoSecrets checks that the arbiter's files contain none of the keys and secrets of a database node.
func wantNoSecrets(t *testing.T, arbiter, server *cluster.Node) {
	t.Helper()
	dir := statedir.Dir(server.Dir)
	secrets, err := dir.Secrets()
	require.NoError(t, err)
	for _, file := range []string{dir.CAKeyFile(), dir.KeyFile()} {
		b, err := os.ReadFile(file)
		require.NoError(t, err)
		secrets[file] = strings.Split(string(b), "\n")[1] // the first line of the key itself
	}
	if len(secrets) < 4 {
		t.Fatalf("%s has %d secrets", server.Name, len(secrets))
	}
	for _, file := range append(listFiles(t, arbiter.Dir), arbiter.Config(), arbiter.LogFile()) {
		b, err := os.ReadFile(file)
		require.NoError(t, err)
		for name, s := range secrets {
			if strings.Contains(string(b), s) {
				t.Errorf("%s contains the secret %s", file, name)
			}
		}
	}
	if n := len(arbiter.Processes()); n != 1 {
		t.Errorf("the arbiter runs %d processes: %v", n, arbiter.Processes())
	}
}

// requestPasswords asks a database node for the passwords, using the arbiter's certificate.
func requestPasswords(t *testing.T, arbiter, server *cluster.Node) (certificates.KeysAnswer, error) {
	t.Helper()
	dir := statedir.Dir(arbiter.Dir)
	self, err := dir.Load()
	require.NoError(t, err)
	tls, err := dir.TLS()
	require.NoError(t, err)
	cl := admin.NewClient(self, nil, transport.NewClient(&transport.Dialer{Network: transport.TCP{}, Identity: tls}))
	defer cl.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	peer := fsm.Node{ID: server.ID(), Name: server.Name, Peer: server.Peer()}
	return certificates.Keys.Send(ctx, cl, peer, certificates.KeysRequest{Do: certificates.KeysExport})
}
