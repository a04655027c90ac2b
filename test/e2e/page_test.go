package e2e

import (
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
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
	"matriarch/internal/api/ui"
	"matriarch/internal/config"
	"matriarch/internal/view"
	"matriarch/test/harness/browser"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

func requestPageLink(t *testing.T, n *cluster.Node) (link ui.PageLink) {
	t.Helper()
	r := n.CLI("-o", "json", "ui", n.Name)
	require.NoError(t, json.Unmarshal([]byte(r.Out), &link), r.Err)
	return link
}

// waitTimedChange waits until the latest change of primary is not that of the given epoch and has a measured duration.
func waitTimedChange(c *cluster.Cluster, g fsm.GroupID, after fsm.Epoch) (last view.Change) {
	c.WaitState("the change of primary has a measured duration", func(st view.Status) error {
		all := view.ChangesOf(st.State, g)
		last = all[len(all)-1]
		isTooSmallToShow := last.AtLeast && last.Gap() == ""
		if !last.Timed && !isTooSmallToShow || last.Epoch == after.String() {
			return fmt.Errorf("%+v", last)
		}
		return nil
	})
	return last
}

// TestPage checks the web page of a node with the default configuration after a reload, during a failover and after the
// loss of the Raft majority.
func TestPage(t *testing.T) {
	full.Only(t)
	browser.RequireChromium(t)
	c, nodes := startThreeNodes(t)
	old := c.WaitPrimary(0)
	n, epoch := others(nodes, old)[0], c.GroupState(0).Epoch
	certificate := func() string {
		conn, err := tls.Dial("tcp", n.API(), &tls.Config{InsecureSkipVerify: true})
		if err != nil {
			return ""
		}
		defer conn.Close()
		return fmt.Sprintf("%x", sha256.Sum256(conn.ConnectionState().PeerCertificates[0].Raw))
	}
	require.NotEmpty(t, certificate(), "an open page needs HTTPS after a restart, before any new login link")
	if link := requestPageLink(t, n); link.Fingerprint != certificate() || link.URL != "https://"+n.API()+"/ui/login" {
		t.Errorf("the link %+v does not match certificate %s", link, certificate())
	}
	b := browser.Open(t, n.API())
	b.LogIn(requestPageLink(t, n).Code)
	c.WaitHealthy()
	mustRun(t, n, "config", "set", "restart_wait=31s")
	b.Navigate("/ui/settings")
	b.WaitUntil(`/restart_wait\s+31s\s+30s\s+\S+@/.test(document.body.innerText)`)
	b.Navigate("/ui/group/0")
	b.WaitForText("api.writes is off")

	mustRun(t, n, "reload", n.Name)
	b.WaitUntil("stale.hidden && /to see reasons/.test(summary.innerText)")
	b.LogIn(requestPageLink(t, n).Code)
	c.WaitHealthy()

	old.PowerOff()
	b.WaitForText("no writes for " + waitTimedChange(c, 0, epoch).Gap())

	others(nodes, old, n)[0].PowerOff()
	b.WaitForText("No Raft majority")
	b.FocusAndType("Log out", "\r")
	b.WaitForText("Log in with the code")
	b.LogIn(requestPageLink(t, n).Code)
	b.WaitForText("was primary")
	n.PowerOff()
	b.WaitForText(n.Name + " has not answered")
}

// TestPageActions checks that actions on the web page change a real cluster, and that ten open tabs on the primary's
// host do not make it lose the lease. `make screenshot` takes the README's picture from this test.
func TestPageActions(t *testing.T) {
	full.Only(t)
	t.Parallel()
	browser.RequireChromium(t)
	c := cluster.New(t)
	c.Flags = slices.DeleteFunc(c.Flags, func(f string) bool { return f == "--no-citus" })
	n := c.Bootstrap("coord-1")
	c.Join(0, "coord-2", "coord-3")
	workers := c.Join(1, "work1-1", "work1-2", "work1-3")
	cfg, err := config.Load(n.Config())
	cfg.API.Writes, cfg.API.TokenFile = "on", filepath.Join(t.TempDir(), "token")
	token := []byte(strings.Repeat("x", 20))
	require.NoError(t, errors.Join(err, os.WriteFile(cfg.API.TokenFile, token, 0o600), cfg.Save(n.Config())))
	c.WaitHealthy()
	mustRun(t, n, "reload", n.Name)
	b := browser.Open(t, n.API())
	b.LogIn(requestPageLink(t, n).Code)
	b.SetAppearance(1100, "light")
	c.WaitHealthy()
	w := c.Write(1)

	old, epoch := c.WaitPrimary(1), c.GroupState(1).Epoch
	old.PowerOff()
	b.WaitForText("no writes for " + waitTimedChange(c, 1, epoch).Gap())
	b.WaitUntil("stale.hidden && /is not responding/.test(headline.innerText)")
	b.CheckAccessibility("readme")
	old.Start()
	c.WaitHealthy()

	act := func(action, label, keys string) {
		c.Eventually("the dry run of "+action+" passes", func() error {
			b.Navigate("/ui/group/1/" + action)
			if text := b.Eval("outcome.innerText"); strings.Contains(text, "not possible") {
				return errors.New(text)
			}
			return nil
		})
		b.FocusAndType(label, keys+"\r")
		b.WaitForText("Synchronous set")
	}
	act("maintenance-begin", "Type", c.WaitPrimary(1).Name)
	b.WaitForText("= in maintenance mode")
	act("maintenance-end", "End maintenance", "")
	b.WaitForText("Begin maintenance…")
	c.WaitHealthy()
	act("switchover?node="+old.Name, "Type", c.WaitPrimary(1).Name)
	b.WaitForText("→ " + old.Name)
	c.WaitHealthy()
	standby := others(workers, old)[0]
	act("restart?node="+standby.Name, "Type", standby.Name)
	b.WaitUntil("/^The restart of " + standby.Name + " .* is done/.test(result.innerText)")
	c.WaitHealthy()
	for path, text := range map[string]string{
		"citus":       "in sync on every primary",
		"group/1":     "peak",
		"group/1/why": "is sending keepalives",
	} {
		b.Navigate("/ui/" + path)
		b.WaitForText(text)
		b.CheckAccessibility("real/" + path)
	}
	w.Check()

	var tabs []*browser.Tab
	epoch = c.GroupState(0).Epoch
	for range 10 {
		tab := b.NewTab()
		tab.Navigate("/ui/group/0")
		tabs = append(tabs, tab)
	}
	// Six refreshes take longer than two lease periods.
	for _, tab := range tabs {
		tab.WaitUntil("stale.hidden && performance.getEntriesByType('resource')" +
			".filter(e => e.initiatorType == 'fetch' && e.responseStatus == 200).length >= 6")
	}
	if now := c.GroupState(0).Epoch; now != epoch {
		t.Errorf("epoch %s became %s", epoch, now)
	}
}

// TestOutagesAreTimed checks that the history has the duration and the steps of each kind of outage. The simulation's
// TestReportedOutageMatchesClient compares that duration with a client's.
func TestOutagesAreTimed(t *testing.T) {
	full.Only(t)
	c, nodes := startThreeNodes(t)
	mustRun(t, nodes[0], "config", "set", "leader_avoid=false")
	w := c.Write(0)
	for _, x := range []struct {
		name, step string
		leads      bool
		fault      func(*cluster.Node)
	}{
		{"host lost with the Raft leader", "leader", true, func(p *cluster.Node) { p.PowerOff() }},
		{"host lost", "silent", false, func(p *cluster.Node) { p.PowerOff() }},
		{"switchover", "paused", false, func(p *cluster.Node) { switchOver(c, p, "--yes") }},
		{"PostgreSQL killed", "released", false, func(p *cluster.Node) { p.Kill9(cluster.Postmaster) }},
	} {
		c.Run(x.name, func(t *testing.T) {
			p := c.WaitPrimary(0)
			c.Eventually("the Raft leader is in place", func() error {
				if (c.Leader() == p) == x.leads {
					return nil
				}
				to := map[bool]*cluster.Node{true: p, false: others(nodes, p)[0]}[x.leads]
				return fmt.Errorf("%+v", p.CLI("transfer-leader", to.Name))
			})
			// A node that has just started does not measure outages, and a new Raft leader gives only a lower bound.
			waitLeaseRenewals(c, p, 4)
			c.WaitState("the Raft leader is not new", func(st view.Status) error {
				if st.Raft.LeadingFor < 4*time.Second {
					return errNotYet
				}
				return nil
			})
			epoch := c.GroupState(0).Epoch
			w.WaitAck()
			x.fault(p)
			change := waitTimedChange(c, 0, epoch)
			w.WaitAck()
			if !p.Running() {
				p.Start()
			}
			c.WaitHealthy()
			hasStep := slices.ContainsFunc(change.Steps, func(s view.Step) bool { return s.Kind == x.step })
			require.NotZero(t, change.GapMS, "%q: %+v", x.step, change)
			require.False(t, change.AtLeast, "%q: %+v", x.step, change)
			require.True(t, hasStep, x.step)
		})
	}
	w.Check()
}

// waitLeaseRenewals waits until it has seen the primary renew its lease the given number of times.
func waitLeaseRenewals(c *cluster.Cluster, p *cluster.Node, count int) {
	c.T.Helper()
	left := ttl
	c.Eventually(p.Name+" renews its lease repeatedly", func() error {
		st, err := p.Status()
		if err != nil || st.Self == nil {
			return errors.Join(errNotYet, err)
		}
		if st.Self.LeaseLeft > left {
			count--
		}
		left = st.Self.LeaseLeft
		if count > 0 {
			return errNotYet
		}
		return nil
	})
}
