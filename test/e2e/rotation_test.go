package e2e

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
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
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
	"matriarch/test/harness/transporttest"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// rotation is a CA rotation that a test can interrupt at any point. Like 'matriarch ca rotate', it calls the nodes
// one at a time.
type rotation struct {
	t         *testing.T
	ca        string
	cert, key []byte
}

func newRotation(t *testing.T, n *cluster.Node) rotation {
	t.Helper()
	id, err := statedir.Dir(n.Dir).Load()
	require.NoError(t, err)
	ca, err := pki.NewCA(id.ClusterID, time.Now())
	require.NoError(t, err)
	key, err := ca.KeyPEM()
	require.NoError(t, err)
	return rotation{t, ca.Fingerprint(), ca.CertPEM(), key}
}

// runStep runs one step of the rotation on the given nodes.
func (r rotation) runStep(do string, nodes ...*cluster.Node) {
	r.t.Helper()
	for _, n := range nodes {
		_, err := r.sendStep(do, n)
		require.NoError(r.t, err, do)
	}
}

func (r rotation) sendStep(do string, n *cluster.Node) (certificates.KeysAnswer, error) {
	dir := statedir.Dir(n.Dir)
	self, err := dir.Load()
	if err != nil {
		return certificates.KeysAnswer{}, err
	}
	tls, err := dir.TLS()
	if err != nil {
		return certificates.KeysAnswer{}, err
	}
	cl := admin.NewClient(self, nil, transport.NewClient(&transport.Dialer{Network: transport.TCP{}, Identity: tls}))
	defer cl.Close()
	ctx, cancel := context.WithTimeout(r.t.Context(), 10*time.Second)
	defer cancel()
	req := certificates.KeysRequest{Do: do, CA: r.ca}
	if do == certificates.KeysTrust {
		req.Cert, req.Key = r.cert, r.key
	}
	return certificates.Keys.Send(ctx, cl, fsm.Node{ID: self.NodeID, Name: self.Name, Peer: n.Peer()}, req)
}

// trustedCAs returns the fingerprints of the CAs in a node's trust bundle on disk.
func trustedCAs(t *testing.T, n *cluster.Node) []string {
	t.Helper()
	bundle, err := statedir.Dir(n.Dir).TrustedCAs()
	require.NoError(t, err)
	all, err := transporttest.Fingerprints(bundle)
	require.NoError(t, err)
	slices.Sort(all)
	return slices.Compact(all)
}

// wantOnlyCA checks that the nodes trust the given CA and no other.
func wantOnlyCA(t *testing.T, ca string, nodes ...*cluster.Node) {
	t.Helper()
	for _, n := range nodes {
		if all := trustedCAs(t, n); len(all) != 1 || all[0] != ca {
			t.Errorf("%s trusts %v, want %s", n.Name, all, ca)
		}
	}
}

// wantReplaced fails unless the nodes trust the same single CA, which is not the CA of the unfinished rotation r.
func (r rotation) wantReplaced(t *testing.T, nodes ...*cluster.Node) {
	t.Helper()
	ca := trustedCAs(t, nodes[0])[0]
	wantOnlyCA(t, ca, nodes...)
	if ca == r.ca {
		t.Errorf("the command ended with the CA %s, which it did not generate", ca)
	}
}

// TestRotationInterrupted interrupts a CA rotation at each step, when only some nodes have completed the step. It
// then kills an agent, a host or the command itself. The cluster must stay healthy, and running the command again
// must complete or abandon the rotation.
func TestRotationInterrupted(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t, longLease)
	n1, n2, n3 := nodes[0], nodes[1], nodes[2]
	disableEarlyFailover(c)
	w := c.Write(0)
	began, failed := time.Now(), len(w.Refused())
	checkNoOutage := func(t *testing.T) {
		t.Helper()
		c.WaitHealthy()
		w.WaitAck()
		now := w.Refused()
		if len(now) > failed {
			t.Errorf("the writer got errors: %v", now[failed:])
		}
		failed = len(now)
	}
	p := c.WaitPrimary(0)

	restartAgent := func(n *cluster.Node) {
		if n != p {
			n.Kill9(cluster.Agent)
			n.Start()
			return
		}
		epoch, at := c.GroupState(0).Epoch, p.Kill9(cluster.Agent)
		p.Start()
		waitAgentBack(c, p, epoch, at)
	}
	type interruption struct {
		step string
		done []string
		// first is the only node that completes the step before the interruption.
		first *cluster.Node
		fault func()
	}
	for _, x := range []interruption{
		{certificates.KeysTrust, nil, n1, func() { restartAgent(c.Leader()) }},
		{certificates.KeysSign, []string{certificates.KeysTrust}, n2, func() { restartAgent(p) }},
		{
			certificates.KeysDrop,
			[]string{certificates.KeysTrust, certificates.KeysSign},
			n3,
			func() { restartAgent(c.Leader()) },
		},
	} {
		c.Run(x.step+", then an agent dies, "+x.first.Name, func(t *testing.T) {
			r := newRotation(t, n1)
			for _, s := range x.done {
				r.runStep(s, nodes...)
			}
			r.runStep(x.step, x.first)
			x.fault()
			checkNoOutage(t)
			wantExitZero(t, others(nodes, x.first)[0].CLI("ca", "rotate", "--yes"))
			r.wantReplaced(t, nodes...)
			checkNoOutage(t)
		})
	}

	for _, x := range []interruption{
		{step: certificates.KeysTrust},
		{step: certificates.KeysSign, done: []string{certificates.KeysTrust}},
		{step: certificates.KeysDrop, done: []string{certificates.KeysTrust, certificates.KeysSign}},
	} {
		c.Run(x.step+", and a host is down", func(t *testing.T) {
			r := newRotation(t, n1)
			for _, s := range x.done {
				r.runStep(s, nodes...)
			}
			standby := others(nodes, p)[0]
			standby.PowerOff()
			r.runStep(x.step, others(nodes, standby)...)
			res := p.CLI("ca", "rotate", "--yes")
			require.Equal(t, 1, res.Code, res.Out)
			require.Contains(t, res.Err, standby.Name, res.Out)
			require.Contains(t, res.Err, "start or remove the missing nodes", res.Out)
			standby.Start()
			checkNoOutage(t)
			wantExitZero(t, standby.CLI("ca", "rotate", "--yes"))
			r.wantReplaced(t, nodes...)
		})
	}

	c.Run("the command is killed", func(t *testing.T) {
		before := trustedCAs(t, n1)[0]
		cmd := exec.CommandContext(t.Context(), c.Bin, "--config", n1.Config(), "ca", "rotate", "--yes")
		stderr, err := cmd.StderrPipe()
		if err == nil {
			err = cmd.Start()
		}
		require.NoError(t, err)
		var line string
		for lines := bufio.NewReader(stderr); err == nil && !strings.Contains(line, "trusts"); {
			line, err = lines.ReadString('\n')
		}
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		require.NoError(t, err)
		require.Contains(t, line, "trusts the new CA too")
		checkNoOutage(t)
		wantExitZero(t, n2.CLI("ca", "rotate", "--yes"))
		now := trustedCAs(t, n1)
		if len(now) != 1 || now[0] == before {
			t.Errorf("n1 trusts %v, before %s", now, before)
		}
		wantOnlyCA(t, now[0], nodes...)
	})

	c.Run("two concurrent rotations are abandoned", func(t *testing.T) {
		before := trustedCAs(t, n1)[0]
		newRotation(t, n1).runStep(certificates.KeysTrust, n1)
		newRotation(t, n2).runStep(certificates.KeysTrust, n2)
		if res := n3.CLI("ca", "rotate", "--yes"); res.Code != 1 || !strings.Contains(res.Err, "--abandon") {
			t.Errorf("exit %d\n%s%s", res.Code, res.Out, res.Err)
		}
		wantExitZero(t, n3.CLI("ca", "rotate", "--abandon", "--yes"))
		wantOnlyCA(t, before, nodes...)
		checkNoOutage(t)
		r := newRotation(t, n1)
		r.runStep(certificates.KeysTrust, nodes...)
		// A node that joins now starts at the same step of the rotation as the node that admits it.
		c.Token = n1.NewToken()
		n4 := c.Join(0, "n4")[0]
		c.WaitHealthy()
		if all := trustedCAs(t, n4); len(all) != 2 {
			t.Errorf("the newcomer trusts %v", all)
		}
		r.runStep(certificates.KeysSign, n1)
		res := n3.CLI("ca", "rotate", "--abandon", "--yes")
		if res.Code != 1 || !strings.Contains(res.Err, "cannot be abandoned") {
			t.Errorf("exit %d\n%s%s", res.Code, res.Out, res.Err)
		}
		checkNoOutage(t)
		wantExitZero(t, n4.CLI("ca", "rotate", "--yes"))
		r.wantReplaced(t, c.Nodes...)
		checkNoOutage(t)
	})

	gap, _ := w.Gap(began)
	logDuration(t, "the longest pause of the writer", gap)

	c.Run("a node is down during the whole rotation", func(t *testing.T) {
		p := c.WaitPrimary(0)
		standby := others(nodes, p)[0]
		inode := dataDirIdentity(t, standby.DataDir())
		standby.PowerOff()
		c.WaitHealthy()
		wantExitZero(t, p.CLI("ca", "rotate", "--force", "--yes"))
		standby.Start()
		c.Eventually("the standby logs why it is rejected", func() error {
			if !strings.Contains(standby.Log(), "that node must join again") {
				return fmt.Errorf("the message is not in the log")
			}
			return nil
		})
		if res := standby.CLI("doctor"); res.Code != 1 || !strings.Contains(res.Err+res.Out, "was down: join again") {
			t.Errorf("doctor: exit %d\n%s%s", res.Code, res.Out, res.Err)
		}
		// The Raft leader may change during the join.
		c.Eventually("the standby has joined again", func() error {
			if r := standby.JoinOnly(p.NewToken("--uses", "1"), p.Peer()); r.Code != 0 {
				return fmt.Errorf("exit %d: %s", r.Code, r.Err)
			}
			return nil
		})
		standby.Stop()
		standby.Start()
		c.WaitHealthy()
		wantOnlyCA(t, trustedCAs(t, p)[0], c.Nodes...)
		if now := dataDirIdentity(t, standby.DataDir()); now != inode {
			t.Error("the standby was cloned again")
		}
		w.WaitAck()
	})
	w.Check()
}

// dataDirIdentity returns a value that changes when the data directory is replaced.
func dataDirIdentity(t *testing.T, dir string) string {
	t.Helper()
	b, err := os.Stat(filepath.Join(dir, "PG_VERSION"))
	require.NoError(t, err)
	return b.ModTime().String()
}
