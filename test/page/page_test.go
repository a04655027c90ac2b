package page

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/api/rest"
	"matriarch/internal/api/ui"
	"matriarch/test/harness/browser"
	"matriarch/test/harness/full"
	"matriarch/test/harness/uitest"
)

type site struct {
	*uitest.Cluster
	*browser.Tab
	server       *httptest.Server
	hung         atomic.Bool // Requests get no answer, as in a partition between the browser and the node.
	dead         atomic.Bool // Connections fail at once.
	latency      atomic.Int64
	restarted    atomic.Pointer[uitest.Cluster] // If set, it serves the requests.
	delaysLogout atomic.Bool
	refreshes    chan struct{}
}

func openSite(t *testing.T, state string) *site {
	s := &site{Cluster: uitest.New(t, state, rest.Access{Writes: true}), refreshes: make(chan struct{})}
	s.server = httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s.hung.Load() {
			<-r.Context().Done()
			return
		}
		if s.dead.Load() {
			panic(http.ErrAbortHandler)
		}
		time.Sleep(time.Duration(s.latency.Load()))
		if r.URL.Path == "/ui/logout" && s.delaysLogout.Load() {
			s.serveLogoutLate(w, r)
			return
		}
		cmp.Or(s.restarted.Load(), s.Cluster).Handler.ServeHTTP(w, r)
		if r.Header.Get("Sec-Fetch-Dest") == "empty" {
			select {
			case s.refreshes <- struct{}{}:
			default:
			}
		}
	}))
	t.Cleanup(s.server.Close)
	s.Tab = browser.Open(t, s.server.Listener.Addr().String())
	s.LogIn(s.Page.IssueLoginCode(t.Context(), ui.Requester{Node: "coord-1"}, ui.PageRequest{By: "root@h1"}))
	return s
}

func (s *site) changeCluster(f func()) {
	s.WithLock(func() { f(); s.Now = s.Now.Add(time.Second) })
}

func TestEveryPageInChromium(t *testing.T) {
	type look struct {
		width   int64
		colours string
	}
	looks := []look{{1280, "light"}, {1280, "dark"}, {1280, "forced"}, {320, "light"}, {320, "dark"}, {320, "forced"}}
	for _, state := range full.Limit(t, 1, slices.Sorted(maps.Keys(uitest.States))) {
		t.Run(state, func(t *testing.T) {
			s, looks := openSite(t, state), full.Limit(t, 1, looks)
			check := func(who string, paths ...string) {
				for _, path := range paths {
					s.Navigate(path)
					for _, l := range looks {
						s.SetAppearance(l.width, l.colours)
						name := fmt.Sprintf("%s%s%s-%d-%s", state, who, path, l.width, l.colours)
						if l.colours == "light" {
							s.CheckAccessibility(name)
						} else {
							s.CheckColours(name)
						}
					}
				}
			}
			// Disable refreshing, because a page that changes during a check gives inconsistent results.
			s.AddInitScript("setInterval = () => {}")
			check("", uitest.Pages...)
			s.FocusAndType("Log out", "\r")
			s.WaitForText("Log in with the code")
			check("-anonymous", "/ui/")
			if state == "healthy" {
				check("-anonymous", "/ui/login", "/ui/runbook", "/ui/runbook/no-primary")
			}
		})
	}
}

func TestSwitchoverByKeyboard(t *testing.T) {
	s := openSite(t, "healthy")
	s.FocusAndType("Open group 1", "\r")
	s.WaitForText("Switch over…")
	s.FocusAndType("Switch over", "\r")
	s.WaitForText("--candidate work1-1")
	s.FocusAndType("New primary", "w")
	s.WaitUntil("outcome.hidden")
	s.FocusAndType("Repeat the dry run", "\r")
	s.WaitForText("matriarch switchover --group 1 --candidate work1-3")
	s.FocusAndType("Type work1-2", "work1-2\r")
	s.WaitForText("A switchover to work1-3 requested by root@h1 (web page, 127.0.0.1) is in progress")
}

// TestPageWarnsAboutStaleData checks the warnings about stale data, with the browser's wall clock set an hour ahead.
func TestPageWarnsAboutStaleData(t *testing.T) {
	full.Only(t)
	s := openSite(t, "healthy")
	s.AddInitScript(`{ const D = Date; Date = class extends D { static now() { return D.now() + 36e5 } ` +
		`constructor(...a) { super(...a.length ? a : [Date.now()]) } } }`)
	s.SetAppearance(375, "light")
	s.Navigate("/ui/group/1")
	s.FocusAndType("On the command line", "\r")
	s.Eval("getSelection().selectAllChildren(commands.querySelector('code'))")
	s.changeCluster(func() { uitest.States["no-primary"](s.Cluster) })
	s.WaitUntil("spoken.textContent == 'Group 1 is not accepting writes (for 13 s)'")
	const inspect = "[commands.open, commands.contains(document.activeElement), getSelection(), " +
		"summary.querySelector('dl').getBoundingClientRect().bottom + scrollY < innerHeight]"
	if got := s.Eval(inspect); got != "true,true,matriarch switchover --group 1,true" {
		t.Errorf("after a refresh (details open, focus kept, selection, summary visible without scrolling): %s", got)
	}

	s.FocusAndType("Freeze", " ")
	s.changeCluster(func() { s.Silent = []fsm.NodeID{}; s.LeaderlessFor = 2 * time.Second })
	s.WaitUntil(`/Frozen for ([3-9]|\d\d+) s/.test(stale.innerText) && headline.innerText.startsWith('Group 1')`)
	s.FocusAndType("Freeze", " ")
	s.WaitForText("No Raft majority")
	s.changeCluster(func() { uitest.States["cut-off"](s.Cluster) })
	s.WaitForText("last reached the Raft leader 42 s ago")

	const lost = `!stale.hidden && /coord-1 has not answered for \d{1,3} s/.test(stale.innerText) && ` +
		`stale.querySelector('a[href="https://10.0.0.2:8008/ui/"]')`
	s.hung.Store(true)
	s.WaitUntil(lost)
	t.Log(s.Eval("stale.innerText"))
	s.hung.Store(false)
	s.WaitUntil("stale.hidden")
	s.server.Close()
	s.WaitUntil(lost)
	s.Eval("scrollTo(0, 0)")
	s.CheckAccessibility("no-answer")
}

// TestRefreshDoesNotCancelLogout lets a refresh notice the ended session before the browser has the logout's response.
func TestRefreshDoesNotCancelLogout(t *testing.T) {
	s := openSite(t, "healthy")
	s.WaitForText("Log out")
	s.delaysLogout.Store(true)
	s.Eval("void setTimeout(() => document.querySelector('form[action=\"/ui/logout\"]').requestSubmit())")
	s.WaitForText("Log in with the code")
}

// serveLogoutLate ends the session at once, but responds only after the page has requested two refreshes.
func (s *site) serveLogoutLate(w http.ResponseWriter, r *http.Request) {
	response := httptest.NewRecorder()
	s.Handler.ServeHTTP(response, r)
	for range 2 {
		select {
		case <-s.refreshes:
		case <-r.Context().Done():
		}
	}
	maps.Copy(w.Header(), response.Header())
	w.WriteHeader(response.Code)
}
