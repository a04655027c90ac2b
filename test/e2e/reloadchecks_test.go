package e2e

import (
	"context"
	"net/http"
	"sync"
	"testing"
	"time"

	"matriarch/internal/util/poll"
	"matriarch/test/harness/cluster"
)

// TestReloadFailsNoHealthCheck polls the checks of a primary and its standbys while each node reloads.
func TestReloadFailsNoHealthCheck(t *testing.T) {
	t.Parallel()
	c := cluster.New(t)
	c.Flags = []string{"--no-citus"}
	primary := c.Bootstrap("n1")
	c.Join(0, "n2", "n3")
	c.WaitHealthy()
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	for _, n := range c.Nodes {
		url := "http://" + n.API() + map[bool]string{true: "/primary", false: "/quorum"}[n == primary]
		c.Eventually(url, func() error { return checkHTTPStatus(url[len("http://"):], http.StatusOK) })
		ctx, stop := context.WithCancel(t.Context())
		var polling sync.WaitGroup
		polling.Go(func() {
			for poll.Sleep(ctx, 30*time.Millisecond) && !t.Failed() { // A faster client would exceed api.rate_limit.
				response, err := client.Get(url)
				if err != nil {
					t.Errorf("%s: %v", n.Name, err)
					continue
				}
				response.Body.Close()
				if response.StatusCode != http.StatusOK {
					t.Errorf("%s: %s", n.Name, response.Status)
				}
			}
		})
		r := primary.CLI("reload", n.Name)
		stop()
		polling.Wait()
		if r.Code != 0 {
			t.Fatalf("reload of %s: %+v", n.Name, r)
		}
	}
}
