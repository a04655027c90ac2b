package ui_test

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/api"
	"matriarch/internal/ui"
	"matriarch/test/harness/uitest"
)

const switchover = "/ui/group/1/switchover"

// dry makes a dry run that passes, and fills its form.
func (v *visit) dry(path, command, confirm, reason string) url.Values {
	v.t.Helper()
	before, w := v.State, v.get(path)
	v.want(w, 200, `name="form"`)
	v.want(w, 200, "<pre>matriarch "+command)
	if v.State != before {
		v.t.Fatalf("the dry run of %s changed the state", path)
	}
	return url.Values{"form": {formSecret.FindStringSubmatch(w.Body.String())[1]}, "confirm": {confirm}, "reason": {reason}}
}

func TestActions(t *testing.T) {
	v := root(t, "healthy")
	for _, x := range []struct {
		action, command, confirm, reason string
		done                             func(fsm.Group) bool
	}{
		{"pause", "config set --group 1 automatic_failover=false", "", "new disks", func(g fsm.Group) bool { return g.AutoFailoverOff }},
		{"resume", "config set --group 1 automatic_failover=true", "", "done", func(g fsm.Group) bool { return !g.AutoFailoverOff }},
		{"restart?node=work1-3", "restart --node work1-3", "work1-3", "", func(fsm.Group) bool { return v.Calls[admin.RestartStandby.Name+" work1-3"] == 1 }},
		{"rebalance-stop", "citus rebalance --stop", "", "", func(fsm.Group) bool { return v.Calls[admin.CitusStop.Name] == 1 }},
		{"switchover?node=work1-3&at=2030-03-02T03:00", "switchover --group 1 --at 2030-03-02T02:00:00Z --candidate work1-3", "work1-2", "", func(g fsm.Group) bool { return g.Scheduled.To == "work1-3" }},
		{"cancel", "switchover --group 1 --cancel", "", "", func(g fsm.Group) bool { return g.Scheduled == nil }},
		{"switchover?force=true", "switchover --group 1 --candidate work1-1", "work1-2", "", func(g fsm.Group) bool { return g.Op.To == "work1-1" && !g.Op.Force }},
		{"cancel", "switchover --group 1 --cancel", "", "", func(g fsm.Group) bool { return g.Op == nil }},
		{"maintenance-begin?for=2h", "maintenance begin --group 1 --for 2h", "work1-2", "", func(g fsm.Group) bool { return g.Maintenance.Until.Sub(v.Now) == 2*time.Hour }},
		{"maintenance-end", "maintenance end --group 1", "", "", func(g fsm.Group) bool { return g.Maintenance.Ending }},
	} {
		path := "/ui/group/1/" + x.action
		v.want(v.post(path, v.dry(path, x.command+"</pre>", x.confirm, x.reason)), 303, "")
		if !x.done(v.State.Groups[1]) {
			t.Errorf("%s was not done", x.action)
		}
	}
	v.want(v.get("/ui/history"), 200, "root@h1 (web page, 192.0.2.1: new disks)")
	v.want(v.get(switchover), 200, "not possible: group 1 is in maintenance mode")
	v.Writable = "work1-3"
	v.want(v.get("/ui/group/1/maintenance-end"), 200, "not possible: the role of node work1-3 was changed manually")
}

func TestRefusalsChangeNothing(t *testing.T) {
	for name, x := range map[string]struct {
		spoil  func(*visit, url.Values)
		path   string
		status int
	}{
		"no session":     {func(v *visit, _ url.Values) { v.header.Del("Cookie") }, switchover, 403},
		"plain HTTP":     {func(v *visit, _ url.Values) { v.base = "http://coord-1" }, switchover, 403},
		"foreign origin": {func(v *visit, _ url.Values) { v.header.Set("Origin", "https://evil.example") }, switchover, 403},
		"another port":   {func(v *visit, _ url.Values) { v.header.Set("Sec-Fetch-Site", "same-site") }, switchover, 403},
		"foreign Host":   {func(v *visit, _ url.Values) { v.base = "https://evil.example" }, switchover, 421},
		"Patroni's path": {func(*visit, url.Values) {}, "/switchover", 401},
		"another group":  {func(*visit, url.Values) {}, "/ui/group/0/switchover", 409},
		"another person": {func(v *visit, _ url.Values) { v.as(admin.PageRequest{By: "bob@h1"}) }, switchover, 409},
		"no dry run":     {func(_ *visit, f url.Values) { f.Del("form") }, switchover, 409},
		"old dry run":    {func(v *visit, _ url.Values) { v.pass(11 * time.Minute) }, switchover, 409},
		"wrong name":     {func(_ *visit, f url.Values) { f.Set("confirm", "work1-1") }, switchover, 409},
		"escape code":    {func(_ *visit, f url.Values) { f.Set("reason", "\x1b[2J") }, switchover, 409},
		"changed epoch":  {func(v *visit, _ url.Values) { v.Elect("work1-2") }, switchover, 409},
		"candidate gone": {func(v *visit, _ url.Values) { v.Silent = []fsm.NodeID{"work1-1"} }, switchover, 409},
		"cut off":        {func(v *visit, _ url.Values) { v.Unheard = time.Minute }, switchover, 409},
		"user removed":   {func(v *visit, _ url.Values) { v.Apply(fsm.UserDrop{Name: "operator"}) }, switchover, 403},
		"now a viewer": {func(v *visit, _ url.Values) {
			v.Apply(fsm.UserPut{User: fsm.User{Name: "operator", Role: fsm.Viewer}})
		}, switchover, 403},
		"double click": {func(v *visit, f url.Values) {
			v.want(v.post(switchover, f), 303, "")
			v.Apply(fsm.OperationDrop{Group: 1, ID: v.State.Groups[1].Op.ID})
		}, switchover, 409},
		"writes off": {func(v *visit, _ url.Values) {
			*v = *stranger(v.t, "healthy", api.Access{}).as(admin.PageRequest{By: "root@h1"})
			v.want(v.get(switchover), 403, "api.writes is off")
		}, switchover, 403},
	} {
		t.Run(name, func(t *testing.T) {
			v := stranger(t, "healthy", api.Access{Writes: true}).as(admin.PageRequest{By: "operator", User: true})
			form := v.dry(switchover, "switchover", "work1-2", "")
			x.spoil(v, form)
			before := v.State
			if v.want(v.post(x.path, form), x.status, ""); v.State != before {
				t.Error("the state changed")
			}
		})
	}
}

func TestLoginWithoutLeader(t *testing.T) {
	v := stranger(t, "cut-off", api.Access{ReadsClosed: true})
	code := func() url.Values {
		form := v.loginForm(ui.Requester{Node: "coord-1"}, admin.PageRequest{By: "viewer", User: true})
		form.Set("next", "//evil.example")
		return form
	}
	first, late := code(), code()
	w := v.post("/ui/login", first)
	if h := w.Header(); h.Get("Location") != "/ui/" || !strings.HasSuffix(h.Get("Set-Cookie"), "HttpOnly; Secure; SameSite=Lax") {
		t.Errorf("%d %v", w.Code, h)
	}
	v.want(v.get("/ui/history"), 200, "as viewer")
	v.want(v.get("/history"), 401, "")
	v.want(v.post("/ui/login", first), 403, "code was already used")
	v.pass(61 * time.Second)
	v.want(v.post("/ui/login", late), 403, "older than 60 s")

	r, w := httptest.NewRequest("GET", v.base+"/ui/history", nil), httptest.NewRecorder()
	r.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{{Subject: pkix.Name{CommonName: "carl"}}}}}
	v.Handler.ServeHTTP(w, r)
	v.want(w, 200, "as certificate carl")

	right := url.Values{"user": {"admin"}, "password": {uitest.Secret}}
	v.want(v.post("/ui/login", right), 303, "")
	v.base = "http://coord-1"
	v.want(v.post("/ui/login", right), 403, "requires HTTPS")
	v.base = "https://coord-1"
	for guesses := 0; v.post("/ui/login", url.Values{"user": {"admin"}}).Code != 429; guesses++ {
		if guesses > 100 {
			t.Fatal("passwords can be guessed without a limit")
		}
	}
}

func TestSessionsEnd(t *testing.T) {
	for name, end := range map[string]func(*visit){
		"logout": func(v *visit) { v.post("/ui/logout", nil) },
		"another login": func(v *visit) {
			first := v.header.Get("Cookie")
			v.as(admin.PageRequest{By: "bob@h1"})
			v.header.Set("Cookie", first)
		},
		"idle":         func(v *visit) { v.pass(31 * time.Minute) },
		"new password": func(v *visit) { v.Password = "another" },
		"12 hours": func(v *visit) {
			for range 25 {
				v.want(v.get("/ui/history"), 200, "")
				v.pass(29 * time.Minute)
			}
			if v.Page.MayHaveLogins() {
				v.t.Error("the port still speaks HTTPS for it")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			v := root(t, "healthy")
			end(v)
			v.want(v.get("/ui/history"), 403, "Log in")
		})
	}
}

func TestOtherSitesStartNoDryRun(t *testing.T) {
	v := root(t, "healthy")
	for site, status := range map[string]int{"cross-site": 403, "same-site": 403, "same-origin": 200, "none": 200} {
		v.header.Set("Sec-Fetch-Site", site)
		v.want(v.get(switchover), status, "")
		v.want(v.get("/ui/group/1"), 200, "") // where alerts lead
	}
}

func TestCancelEndsWhatItShowed(t *testing.T) {
	const cancel = "/ui/group/1/cancel"
	v := root(t, "healthy")
	ask := func(id string, due time.Time) {
		v.Apply(fsm.OperationPut{Group: 1, Operation: fsm.Operation{ID: id, Kind: fsm.Switchover, To: "work1-1", By: fsm.UserAuthor(id), At: v.Now, Due: due}})
	}
	ask("planned", v.Now.Add(time.Hour))
	ask("running", time.Time{})
	stale := v.dry(cancel, "switchover", "", "")
	v.want(v.post(cancel, v.dry(cancel+"?id=running", "switchover", "", "")), 303, "")
	v.want(v.post(cancel, stale), 409, "has changed since the dry run")
	if g := v.State.Groups[1]; g.Scheduled != nil || g.Op == nil {
		t.Errorf("planned: %v, under way: %v", g.Scheduled, g.Op)
	}
}

func TestViewerEndsNoOtherSession(t *testing.T) {
	v := root(t, "healthy")
	own := v.header.Get("Cookie")
	v.pass(time.Second)
	for range 1001 {
		v.header.Del("Cookie")
		v.as(admin.PageRequest{By: "viewer", User: true})
	}
	v.header.Set("Cookie", own)
	v.want(v.get("/ui/history"), 200, "as root@h1")
}
