package e2e

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/test/harness/cluster"
)

// TestPatroniClients checks that a request to Patroni's REST API has taken effect when the response arrives. Load
// balancers use the same port without TLS.
func TestPatroniClients(t *testing.T) {
	c, nodes := startThreeNodes(t)
	secret := filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(secret, []byte("s3cret\n"), 0o600))
	for _, n := range nodes {
		cfg, err := config.Load(n.Config())
		require.NoError(t, err)
		cfg.API.Writes, cfg.API.Username, cfg.API.PasswordFile = "on", "admin", secret
		require.NoError(t, cfg.Save(n.Config()))
	}
	mustRun(t, nodes[0], "reload")
	c.WaitHealthy()
	w := c.Write(0)
	client := &http.Client{Transport: &http.Transport{
		TLSClientConfig:   &tls.Config{InsecureSkipVerify: true}, //nolint:gosec // Other tests check the certificate.
		DisableKeepAlives: true,
	}}
	send := func(ctx context.Context, n *cluster.Node, url, body string) (int, string, error) {
		method, url, _ := strings.Cut(url, " ")
		scheme, path, _ := strings.Cut(url, ":")
		r, err := http.NewRequestWithContext(ctx, method, scheme+"://"+n.API()+path, strings.NewReader(body))
		if err != nil {
			return 0, "", err
		}
		if scheme == "https" {
			r.SetBasicAuth("admin", "s3cret")
		}
		res, err := client.Do(r)
		if err != nil {
			return 0, "", err
		}
		defer func() { _ = res.Body.Close() }()
		text, err := io.ReadAll(res.Body)
		return res.StatusCode, string(text), err
	}
	expect := func(n *cluster.Node, url, body string, code int, wantPrefix string) string {
		t.Helper()
		got, text, err := send(t.Context(), n, url, body)
		if err != nil || got != code || !strings.HasPrefix(text, wantPrefix) {
			t.Fatalf("%s %s %s: %d %s %v", n.Name, url, body, got, text, err)
		}
		return text
	}
	started := func(n *cluster.Node) string {
		t.Helper()
		var st struct {
			Started string `json:"postmaster_start_time"`
		}
		require.NoError(t, json.Unmarshal([]byte(expect(n, "GET https:/patroni", "", 200, "{")), &st))
		return st.Started
	}

	old := c.WaitPrimary(0)
	next, third := others(nodes, old)[0], others(nodes, old)[1]
	expect(old, "GET http:/primary", "", 200, "")
	expect(third, "POST https:/switchover", fmt.Sprintf(`{"leader":%q,"candidate":%q}`, old.Name, next.Name), 200,
		fmt.Sprintf("Successfully switched over to %q", next.Name))
	c.Eventually("load balancers follow", func() error {
		a, _, err := send(t.Context(), next, "GET http:/primary", "")
		b, _, err2 := send(t.Context(), old, "GET http:/primary", "")
		if a != 200 || b != 503 {
			return errors.Join(fmt.Errorf("%s answers %d, %s %d", next.Name, a, old.Name, b), err, err2)
		}
		return nil
	})
	c.WaitHealthy()
	for _, n := range []*cluster.Node{third, next} {
		before := started(n)
		expect(n, "POST https:/restart", "", 200, "restarted successfully")
		if started(n) == before {
			t.Errorf("%s did not restart", n.Name)
		}
	}
	expect(next, "PATCH https:/config", `{"postgresql":{"parameters":{"work_mem":"12 apples"}}}`, 400,
		"cannot set work_mem = 12 apples: invalid value")
	expect(next, "PATCH https:/config", `{"postgresql":{"parameters":{"max_connections":250}}}`, 200, "{")
	c.Eventually("a restart is pending", func() error {
		const reason = `"pending_restart_reason":{"max_connections":{"old_value":"200","new_value":"250"}}`
		if text := expect(next, "GET https:/cluster", "", 200, "{"); strings.Count(text, reason) != len(nodes) {
			return errors.New(text)
		}
		return nil
	})

	before := started(third)
	expect(third, "POST https:/reinitialize", "", 200, "reinitialize started")
	c.Eventually("the standby is cloned", func() error {
		aside, err := filepath.Glob(third.DataDir() + ".set-aside-*")
		if err != nil {
			return err
		}
		if len(aside) != 1 || started(third) == before {
			return fmt.Errorf("set aside: %v", aside)
		}
		return nil
	})
	c.WaitHealthy()

	// A switchover continues after its client disconnects.
	release := holdPhase(c, 0, fsm.Check)
	clientCtx, hangUp := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		body := fmt.Sprintf(`{"leader":%q,"candidate":%q}`, next.Name, old.Name)
		_, _, _ = send(clientCtx, next, "POST https:/switchover", body)
	}()
	c.Eventually("the switchover has started", func() error {
		if c.GroupState(0).Op == nil {
			return errors.New("not yet")
		}
		return nil
	})
	hangUp()
	<-done
	release()
	c.Eventually("the switchover completes", func() error {
		if p := c.WaitPrimary(0); p != old {
			return fmt.Errorf("%s is primary", p.Name)
		}
		return nil
	})
	expect(old, "POST https:/reload", "", 202, "reload scheduled")
	c.WaitHealthy()
	w.Check()
}
