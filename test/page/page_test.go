package page

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/api"
	"matriarch/internal/ui"
	"matriarch/test/harness/browser"
	"matriarch/test/harness/soak"
	"matriarch/test/harness/uitest"
)

type site struct {
	*uitest.Cluster
	*browser.Tab
	server *httptest.Server
	hung   atomic.Bool
}

func open(t *testing.T, state string) *site {
	s := &site{Cluster: uitest.New(t, state, api.Access{Writes: true})}
	s.server = httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s.hung.Load() {
			<-r.Context().Done()
			return
		}
		s.Handler.ServeHTTP(w, r)
	}))
	t.Cleanup(s.server.Close)
	s.Tab = browser.Open(t, s.server.Listener.Addr().String())
	s.LogIn(s.Page.IssueLoginCode(t.Context(), ui.Requester{Node: "coord-1"}, admin.PageRequest{By: "root@h1"}))
	return s
}

func (s *site) change(f func()) {
	s.With(func() { f(); s.Now = s.Now.Add(time.Second) })
}

func TestEveryPageInChromium(t *testing.T) {
	type look struct {
		width   int64
		colours string
	}
	looks := []look{{1280, "light"}, {1280, "dark"}, {1280, "forced"}, {320, "light"}, {320, "dark"}, {320, "forced"}}
	for _, state := range soak.Limit(t, 1, slices.Sorted(maps.Keys(uitest.States))) {
		t.Run(state, func(t *testing.T) {
			s, looks := open(t, state), soak.Limit(t, 1, looks)
			check := func(who string, paths ...string) {
				for _, path := range paths {
					s.Go(path)
					for _, l := range looks {
						s.Look(l.width, l.colours)
						s.Check(fmt.Sprintf("%s%s%s-%d-%s", state, who, path, l.width, l.colours))
					}
				}
			}
			s.Before("setInterval = () => {}") // a page that changes while it is checked is judged half old, half new
			check("", uitest.Pages...)
			s.Keys("Log out", "\r")
			s.Sees("Log in with the code")
			check("-stranger", "/ui/")
			if state == "healthy" {
				check("-stranger", "/ui/login", "/ui/runbook", "/ui/runbook/no-primary")
			}
		})
	}
}

func TestSwitchoverByKeyboard(t *testing.T) {
	s := open(t, "healthy")
	s.Keys("Open group 1", "\r")
	s.Sees("Switch over…")
	s.Keys("Switch over", "\r")
	s.Sees("--candidate work1-1")
	s.Keys("New primary", "w")
	s.Until("outcome.hidden")
	s.Keys("Repeat the dry run", "\r")
	s.Sees("matriarch switchover --group 1 --candidate work1-3")
	s.Keys("Type work1-2", "work1-2\r")
	s.Sees("A switchover requested by root@h1 (web page, 127.0.0.1) is in progress")
}

// The browser's wall clock is an hour ahead throughout.
func TestPageSaysWhenItIsOld(t *testing.T) {
	s := open(t, "healthy")
	s.Before(`{ const D = Date; Date = class extends D { static now() { return D.now() + 36e5 } constructor(...a) { super(...a.length ? a : [Date.now()]) } } }`)
	s.Look(375, "light")
	s.Go("/ui/group/1")
	s.Keys("On the command line", "\r")
	s.Eval("getSelection().selectAllChildren(commands.querySelector('code'))")
	s.change(func() { uitest.States["no-primary"](s.Cluster) })
	s.Until("spoken.textContent == 'Group 1 is not accepting writes (for 13 s)'")
	if got := s.Eval("[commands.open, commands.contains(document.activeElement), getSelection(), summary.querySelector('dl').getBoundingClientRect().bottom + scrollY < innerHeight]"); got != "true,true,matriarch switchover --group 1,true" {
		t.Errorf("after a refresh: open, focused, selected, five answers without scrolling: %s", got)
	}

	s.Keys("Freeze", " ")
	s.change(func() { s.Silent = []fsm.NodeID{}; s.Unheard = 2 * time.Second })
	s.Until(`/Frozen for ([3-9]|\d\d+) s/.test(stale.innerText) && headline.innerText.startsWith('Group 1')`)
	s.Keys("Freeze", " ")
	s.Sees("No Raft majority")
	s.change(func() { uitest.States["cut-off"](s.Cluster) })
	s.Sees("last reached the Raft leader 42 s ago")

	const lost = `!stale.hidden && /coord-1 has not answered for \d{1,3} s/.test(stale.innerText) && stale.querySelector('a[href="https://10.0.0.2:8008/ui/"]')`
	s.hung.Store(true)
	s.Until(lost)
	t.Log(s.Eval("stale.firstChild.innerText"))
	s.hung.Store(false)
	s.Until("stale.hidden")
	s.server.Close()
	s.Until(lost)
	s.Eval("scrollTo(0, 0)")
	s.Check("no-answer")
}
