package ui_test

import (
	"flag"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"matriarch/docs/runbooks"
	"matriarch/fsm"
	"matriarch/internal/api/rest"
	"matriarch/internal/api/ui"
	"matriarch/test/harness/uitest"
)

var update = flag.Bool("update", false, "rewrite the golden files")

func TestMain(m *testing.M) {
	time.Local = time.FixedZone("CET", 3600)
	m.Run()
}

// pageClient is an HTTP client of a test cluster's web page. Like a browser, it stores the session cookie.
type pageClient struct {
	*uitest.Cluster
	t      *testing.T
	base   string
	header http.Header
}

func newAnonymousClient(t *testing.T, state string, a rest.Access) *pageClient {
	a.Names = []string{"coord-1"}
	return &pageClient{uitest.New(t, state, a), t, "https://coord-1", http.Header{}}
}

func newOperatorClient(t *testing.T, state string) *pageClient {
	return newAnonymousClient(t, state, rest.Access{Writes: true}).logInAs(ui.PageRequest{By: "root@h1"})
}

func (v *pageClient) logInAs(who ui.PageRequest) *pageClient {
	v.wantResponse(v.post("/ui/login", v.loginForm(ui.Requester{Node: "coord-1"}, who)), 303, "")
	return v
}

// loginForm returns a login form with a new code, which the node in the argument from has requested.
func (v *pageClient) loginForm(from ui.Requester, who ui.PageRequest) url.Values {
	return url.Values{"code": {v.Page.IssueLoginCode(v.t.Context(), from, who)}}
}

func (v *pageClient) sendRequest(method, path string, form url.Values) *httptest.ResponseRecorder {
	r, w := httptest.NewRequest(method, v.base+path, strings.NewReader(form.Encode())), httptest.NewRecorder()
	r.Header = v.header.Clone()
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	v.Handler.ServeHTTP(w, r)
	for _, c := range w.Result().Cookies() {
		if c.Value != "" { // Retain the cookie after a logout, as an attacker would.
			v.header.Set("Cookie", c.Name+"="+c.Value)
		}
	}
	return w
}

func (v *pageClient) get(path string) *httptest.ResponseRecorder {
	return v.sendRequest("GET", path, nil)
}

func (v *pageClient) post(path string, form url.Values) *httptest.ResponseRecorder {
	return v.sendRequest("POST", path, form)
}

func (v *pageClient) wantResponse(w *httptest.ResponseRecorder, status int, text string) {
	v.t.Helper()
	if w.Code != status || !strings.Contains(w.Body.String(), text) {
		v.t.Fatalf("want %d with %q, got %d:\n%s", status, text, w.Code, w.Body)
	}
}

func (v *pageClient) advanceClock(d time.Duration) { v.WithLock(func() { v.Now = v.Now.Add(d) }) }

var (
	formSecret = regexp.MustCompile(`name="form" value="(\w+)"`)
	// lists matches content that other packages define: the list of all rules, and the unchanged settings.
	lists = regexp.MustCompile(`<details id="rules">.*|<tr>.*"Changed by"></td>.*`)
)

// TestEveryPageInEveryState compares the pages with golden files. To stay short, a golden file omits repeated lines,
// and the lines that also occur for the healthy cluster.
func TestEveryPageInEveryState(t *testing.T) {
	pages := func(t *testing.T, state string, seen map[string]bool) string {
		v := newOperatorClient(t, state)
		var all strings.Builder
		for _, path := range uitest.Pages {
			w := v.get(path)
			isStatusWrong := w.Code != 200 && (state != "no-state" || w.Code != 404)
			if isStatusWrong || !strings.HasPrefix(w.Header().Get("Content-Security-Policy"), "default-src 'none';") {
				t.Errorf("%s: %d %v", path, w.Code, w.Header())
			}
			for _, bad := range []string{uitest.Secret, "<img src=x", " style=", "ZgotmplZ", "%!"} {
				if strings.Contains(w.Body.String(), bad) {
					t.Errorf("%s has %q", path, bad)
				}
			}
			all.WriteString("<!-- " + path + " -->\n")
			stable := lists.ReplaceAllString(formSecret.ReplaceAllString(w.Body.String(), ""), "")
			for line := range strings.Lines(stable) {
				if !seen[line] {
					seen[line] = true
					all.WriteString(line)
				}
			}
		}
		return all.String()
	}
	for state := range uitest.States {
		synctest.Test(t, func(t *testing.T) { // In virtual time, no response is late.
			seen, file := map[string]bool{}, "testdata/"+state+".html"
			if state != "healthy" {
				pages(t, "healthy", seen)
			}
			got := pages(t, state, seen)
			if *update {
				os.WriteFile(file, []byte(got), 0o644)
			}
			want, _ := os.ReadFile(file)
			if d := cmp.Diff(string(want), got); d != "" {
				t.Errorf("%s differs; -update rewrites it:\n%s", file, d)
			}
		})
	}
}

func TestPagesShowKeyFacts(t *testing.T) { synctest.Test(t, checkKeyFacts) }

func checkKeyFacts(t *testing.T) {
	for _, x := range [][3]string{
		{"healthy", "/ui/group/1", "work1-1 would take over in about 4 s"},
		{"healthy", "/ui/failovers", "no writes for 1840 ms"},
		{"degraded", "/ui/group/1", "no node would take over: only the last primary"},
		{"no-primary", "/ui/", "/ui/group/1/why"},
		{"paused", "/ui/settings", `>false</td><td data-label="Default">true</td><td data-label="Changed by">anna, `},
		{"paused-no-primary", "/ui/group/1/why", "/ui/group/1/resume"},
		{"cut-off", "/ui/", "was primary"},
		{"no-leader", "/ui/group/1", "Actions are disabled"},
	} {
		v := newOperatorClient(t, x[0])
		v.wantResponse(v.get(x[1]), 200, x[2])
	}
	v := newOperatorClient(t, "healthy")
	v.Silent = append(v.Silent, "work1-3") // still in the synchronous set
	v.wantResponse(v.get("/ui/group/1"), 200, "no node would take over")
}

func TestPublicPagesRevealNoDetails(t *testing.T) { synctest.Test(t, checkPublicPages) }

func checkPublicPages(t *testing.T) {
	for state := range uitest.States {
		for _, closed := range []bool{false, true} {
			v := newAnonymousClient(t, state, rest.Access{ReadsClosed: closed, Writes: true})
			confidential := `10\.0\.|anna|onerror|epoch|work_mem|pgbackrest|\b[CR]\d{3}\b|` + uitest.Secret
			if closed {
				confidential += `|coord-|work1|take|· cluster ·`
			}
			for _, path := range append([]string{"/ui/login", "/ui/nothing"}, uitest.Pages...) {
				if leaked := regexp.MustCompile(confidential).FindString(v.get(path).Body.String()); leaked != "" {
					t.Errorf("%s, closed %v: %s reveals %q", state, closed, path, leaked)
				}
			}
		}
	}
	v := newAnonymousClient(t, "no-primary", rest.Access{})
	v.wantResponse(v.get("/ui/group/1"), 200, "Group 1 is not accepting writes")
	v = newAnonymousClient(t, "healthy", rest.Access{})
	v.Apply(fsm.MaintenanceSet{Group: 1, On: true, By: fsm.UserAuthor("anna"), For: time.Hour})
	v.wantResponse(v.get("/ui/"), 200, `>=</span> <p id="headline">All groups accept writes. Automatic failover is off`)
	v = newAnonymousClient(t, "no-leader", rest.Access{})
	v.wantResponse(v.get("/ui/"), 200, "No Raft majority: ")
	v = newAnonymousClient(t, "healthy", rest.Access{})
	v.Superseded = &fsm.Superseded{Incarnation: 2}
	w := v.get("/ui/")
	v.wantResponse(w, 200, "Superseded: ")
	if strings.Contains(w.Body.String(), "accepts writes") {
		t.Error("the page says that a superseded cluster accepts writes")
	}
	v.wantResponse(w, 200, "was primary")
}

func TestRunbooksRender(t *testing.T) {
	v := newAnonymousClient(t, "healthy", rest.Access{})
	code := regexp.MustCompile(`(?s)<pre>.*?</pre>|<code>.*?</code>`)
	for _, name := range runbooks.Names() {
		v.wantResponse(v.get("/ui/runbook"), 200, `href="/ui/runbook/`+name+`"`)
		w := v.get("/ui/runbook/" + name)
		v.wantResponse(w, 200, "<p>")
		markdown := regexp.MustCompile("(`|\\*\\*|]\\(|\\|---|raw HTML omitted|\\.md\").{0,40}")
		if left := markdown.FindString(code.ReplaceAllString(w.Body.String(), "")); left != "" {
			t.Errorf("%s has Markdown that the page does not render: %s", name, left)
		}
	}
	v.wantResponse(v.get("/ui/runbook/takeover"), 200, "<pre><code>systemctl disable --now matriarch\nrm -f ")
	v.wantResponse(v.get("/ui/runbook/none"), 404, "")
}

func TestHealthChecksIgnoreAccept(t *testing.T) {
	v := newOperatorClient(t, "healthy")
	for _, primary := range []int{200, 503} {
		for _, path := range []string{
			"/", "/ui/..", "/primary", "/replica", "/read-only", "/health", "/liveness", "/readiness",
		} {
			v.header.Del("Accept")
			plain := v.get(path)
			for _, accept := range []string{"text/html,application/xhtml+xml", "application/json", "*/*"} {
				v.header.Set("Accept", accept)
				v.wantResponse(v.get(path), plain.Code, plain.Body.String())
			}
		}
		v.wantResponse(v.get("/"), primary, `"role"`)
		v.Elect("coord-3")
	}
}

func TestConcurrentPagesShareOneFetchPerSecond(t *testing.T) { synctest.Test(t, checkSharedFetches) }

func checkSharedFetches(t *testing.T) {
	v := newOperatorClient(t, "healthy")
	for second := 1; second <= 3; second++ {
		var wg sync.WaitGroup
		for range 10 {
			wg.Go(func() { v.get("/ui/group/1") })
		}
		wg.Wait()
		v.WithLock(func() {
			want := map[string]int{
				"status coord-2": second, "status work1-1": second, "status work1-2": second, "status work1-3": second,
			}
			if d := cmp.Diff(want, v.Calls); d != "" {
				t.Error(d)
			}
		})
		v.advanceClock(time.Second)
	}
}
