package page

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/api/rest"
	"matriarch/test/harness/full"
	"matriarch/test/harness/uitest"
)

const (
	unknown       = "The state of the cluster is unknown"
	healthyClaims = `accepts? writes|nothing to do|primary|running|streaming|would take over|failover on`
)

// waitUntilLost waits until the page links to another node, and checks that it then claims nothing.
func (s *site) waitUntilLost(t *testing.T) {
	t.Helper()
	s.WaitUntil(`others.checkVisibility() && others.querySelector('a[href="https://10.0.0.2:8008/ui/"]')`)
	s.WaitForText(unknown)
	s.WaitForText("coord-1 has not answered for")
	require.NotRegexp(t, healthyClaims, s.Eval("document.body.innerText"))
}

func TestPageOfDeadNodeClaimsNothingAndRecovers(t *testing.T) {
	s := openSite(t, "healthy")
	s.WaitForText("All groups accept writes")
	s.dead.Store(true)
	s.waitUntilLost(t)
	s.CheckAccessibility("dead")

	s.FocusAndType("Freeze", " ")
	s.WaitUntil("/The status below is stale.*All groups accept writes/s.test(document.body.innerText)")
	s.FocusAndType("Freeze", " ")
	s.waitUntilLost(t)

	s.restarted.Store(uitest.New(t, "healthy", rest.Access{}))
	s.dead.Store(false)
	s.WaitUntil("stale.hidden && /All groups accept writes.*Log in to see/s.test(summary.innerText)")
}

func TestPartitions(t *testing.T) {
	full.Only(t)
	s := openSite(t, "healthy")
	s.SetAppearance(375, "light")
	s.Navigate("/ui/group/1")
	s.WaitForText("would take over")
	s.FocusAndType("Switch over", "")
	const hasFocus = "document.activeElement.innerText == 'Switch over…'"
	// The observer records the page at the moment at which it becomes late, however slow the machine is.
	s.Eval(`new MutationObserver(() => {
		if (document.body.className != 'late') return;
		window.whenLate ??= [` + hasFocus + `, actions.checkVisibility({visibilityProperty: true}),
			summary.checkVisibility(), stale.offsetHeight < innerHeight / 5, /would take over/.test(live.innerText)];
	}).observe(document.body, {attributeFilter: ['class']})`)

	s.hung.Store(true) // The browser is cut off from the node.
	s.waitUntilLost(t)
	require.Equal(t, "true,true,false,true,false", s.Eval("window.whenLate"),
		"focus, buttons, summary, small banner, prediction")
	s.CheckAccessibility("partition")
	s.hung.Store(false)
	s.WaitUntil("stale.hidden && " + hasFocus)

	s.changeCluster(func() { uitest.States["cut-off"](s.Cluster) }) // The node is cut off from the cluster.
	s.WaitUntil(`/\? unknown.*was primary/s.test(live.innerText) && summary.querySelector('a[href*="10.0.0.2"]')`)
	require.NotRegexp(t, `accepts? writes|nothing to do|would take over|Switch over…`, s.Eval("live.innerText"))
	s.changeCluster(func() { s.LeaderlessFor, s.NoVote = 0, false })
	s.WaitForText("All groups accept writes")
}

func TestSlowNodeStillUpdatesThePage(t *testing.T) {
	full.Only(t)
	s := openSite(t, "healthy")
	s.latency.Store(int64(2200 * time.Millisecond))
	s.Navigate("/ui/")
	s.changeCluster(func() { uitest.States["no-primary"](s.Cluster) })
	s.WaitForText("Group 1 is not accepting writes")
}

func TestHiddenTabBlamesNoNode(t *testing.T) {
	full.Only(t)
	s := openSite(t, "healthy")
	setHidden := func(value string) {
		s.Eval("Object.defineProperty(document, 'hidden', {value: " + value + ", configurable: true}), " +
			"document.dispatchEvent(new Event('visibilitychange'))")
	}
	setHidden("true")
	s.WaitForText(unknown)
	s.WaitForText("This page has not asked for")
	setHidden("false")
	s.WaitForText("All groups accept writes")
}
