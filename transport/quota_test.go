package transport

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/transporttest"
)

func TestUserQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, ca := transporttest.NewFakeNet(), newCA(t, clusterA)
		m := listen(t, network.Host("n1"), addrS, ServerConfig{
			Identity: identity(t, ca, nodeS, 1), Allow: func(Kind, Peer) error { return nil },
		})
		var running atomic.Int32
		relay := func(ctx context.Context, _ Peer, _, call string, _ json.RawMessage) (json.RawMessage, error) {
			running.Add(1)
			defer running.Add(-1)
			if call == "hang" {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return json.RawMessage("{}"), nil
		}
		var log logs
		s := NewRelayServer(log.logger(), relay)
		s.LimitUsers(func(Peer) Quota { return Quota{Conns: 4, RequestBytes: 100} })
		go s.Serve(m.Listener(KindUser))
		defer s.Close()
		newUser := func() *Client {
			return NewUserClient(&UserDialer{
				Network: network.Host("laptop"), ClusterID: clusterA, Key: userKey(t), CAs: ca.CertPEM(),
			})
		}
		flooder, other := newUser(), newUser()
		defer flooder.Close()
		defer other.Close()

		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { _ = other.Call(t.Context(), addrS, "", "hang", nil, nil) })
		for range 20 {
			wg.Go(func() { _ = flooder.Call(t.Context(), addrS, "", "hang", nil, nil) })
			synctest.Wait()
		}
		if running.Load() != 4+1 {
			t.Errorf("%d calls run, want 4 of one user and 1 of the other", running.Load())
		}
		if lines := strings.Count(log.String(), "request failed"); lines != 1 {
			t.Errorf("16 abandoned calls were logged in %d lines, want 1", lines)
		}

		// A client keeps an idle connection for each node that it has called.
		for node := range strings.SplitSeq("abcdefghabcdefgh", "") {
			require.NoError(t, other.Call(t.Context(), addrS, node, "status", nil, nil), "call for node %s", node)
			synctest.Wait()
		}

		err := other.Call(t.Context(), addrS, "", "status", strings.Repeat("x", 100), nil)
		if e, ok := errors.AsType[*Error](err); !ok || e.Code != CodeTooLarge {
			t.Errorf("a request of 102 bytes: %v", err)
		}
	})
}

func TestNodesOfOneNetworkAreNotDisplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newMuxFixture(t, ServerConfig{ClusterSize: func() int { return 500 }})
		if open := countOpen(b.dialSilent(t, "n3", 1000)); open != 1000 {
			t.Errorf("%d of 1000 handshakes from 500 nodes are open", open)
		}
	})
}
