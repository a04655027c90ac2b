package ui_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/internal/api/rest"
	"matriarch/internal/api/ui"
	"matriarch/internal/citusops"
	"matriarch/internal/ops/admin"
	"matriarch/test/harness/uitest"
)

const switchover = "/ui/group/1/switchover"

// dryRun performs a dry run that must succeed, and returns the filled-in confirmation form.
func (v *pageClient) dryRun(path, command, confirm, reason string) url.Values {
	v.t.Helper()
	before, w := v.State, v.get(path)
	v.wantResponse(w, 200, `name="form"`)
	v.wantResponse(w, 200, "<pre>matriarch "+command)
	if v.State != before {
		v.t.Fatalf("the dry run of %s changed the state", path)
	}
	secret := formSecret.FindStringSubmatch(w.Body.String())[1]
	form := url.Values{"form": {secret}, "confirm": {confirm}, "reason": {reason}}
	for _, m := range optionField.FindAllStringSubmatch(w.Body.String(), -1) {
		form.Set(m[1], m[2]+m[3])
	}
	return form
}

var optionField = regexp.MustCompile(`name="(node|at|for)"(?:>.*?<option selected>([^<]*)| type="\S+" value="([^"]*))`)

func TestActions(t *testing.T) {
	v := newOperatorClient(t, "healthy")
	for _, x := range []struct {
		action, command, confirm, reason string
		done                             func(fsm.Group) bool
	}{
		{
			"pause",
			"config set --group 1 automatic_failover=false", "", "new disks",
			func(g fsm.Group) bool { return g.AutoFailoverOff },
		},
		{
			"resume",
			"config set --group 1 automatic_failover=true", "", "done",
			func(g fsm.Group) bool { return !g.AutoFailoverOff },
		},
		{
			"restart?node=work1-3",
			"restart --node work1-3", "work1-3", "",
			func(fsm.Group) bool { return v.Calls[admin.RestartStandby.Name+" work1-3"] == 1 },
		},
		{
			"rebalance-stop",
			"citus rebalance --stop", "", "", func(fsm.Group) bool { return v.Calls[citusops.StopMoves.Name] == 1 },
		},
		{
			"switchover?node=work1-3&at=2030-03-02T03:00",
			"switchover --group 1 --at 2030-03-02T02:00:00Z --candidate work1-3", "work1-2", "",
			func(g fsm.Group) bool { return g.Scheduled.To == "work1-3" },
		},
		{"cancel", "switchover --group 1 --cancel", "", "", func(g fsm.Group) bool { return g.Scheduled == nil }},
		{
			"switchover?force=true",
			"switchover --group 1 --candidate work1-1", "work1-2", "",
			func(g fsm.Group) bool { return g.Op.To == "work1-1" && !g.Op.Force },
		},
		{"cancel", "switchover --group 1 --cancel", "", "", func(g fsm.Group) bool { return g.Op == nil }},
		{
			"maintenance-begin?for=2h",
			"maintenance begin --group 1 --for 2h", "work1-2", "",
			func(g fsm.Group) bool { return g.Maintenance.Until.Sub(v.Now) == 2*time.Hour },
		},
		{
			"maintenance-end",
			"maintenance end --group 1", "", "", func(g fsm.Group) bool { return g.Maintenance.Ending },
		},
	} {
		path := "/ui/group/1/" + x.action
		v.wantResponse(v.post(path, v.dryRun(path, x.command+"</pre>", x.confirm, x.reason)), 303, "")
		if !x.done(v.State.Groups[1]) {
			t.Errorf("action %s had no effect", x.action)
		}
	}
	v.wantResponse(v.get("/ui/history"), 200, "root@h1 (web page, 192.0.2.1: new disks)")
	v.wantResponse(v.get(switchover), 200, "not possible: group 1 is in maintenance mode")
	v.Writable = "work1-3"
	v.wantResponse(v.get("/ui/group/1/maintenance-end"), 200,
		"not possible: the role of node work1-3 was changed manually")
}

func TestRefusalsChangeNothing(t *testing.T) {
	for name, x := range map[string]struct {
		modify func(*pageClient, url.Values)
		path   string
		status int
	}{
		"no session": {func(v *pageClient, _ url.Values) { v.header.Del("Cookie") }, switchover, 403},
		"plain HTTP": {func(v *pageClient, _ url.Values) { v.base = "http://coord-1" }, switchover, 403},
		"foreign origin": {
			func(v *pageClient, _ url.Values) { v.header.Set("Origin", "https://evil.example") }, switchover, 403,
		},
		"another port": {
			func(v *pageClient, _ url.Values) { v.header.Set("Sec-Fetch-Site", "same-site") }, switchover, 403,
		},
		"foreign Host":   {func(v *pageClient, _ url.Values) { v.base = "https://evil.example" }, switchover, 421},
		"Patroni's path": {func(*pageClient, url.Values) {}, "/switchover", 401},
		"another group":  {func(*pageClient, url.Values) {}, "/ui/group/0/switchover", 409},
		"another user": {
			func(v *pageClient, _ url.Values) { v.logInAs(ui.PageRequest{By: "bob@h1"}) }, switchover, 409,
		},
		"no dry run":     {func(_ *pageClient, f url.Values) { f.Del("form") }, switchover, 409},
		"old dry run":    {func(v *pageClient, _ url.Values) { v.advanceClock(11 * time.Minute) }, switchover, 409},
		"wrong name":     {func(_ *pageClient, f url.Values) { f.Set("confirm", "work1-1") }, switchover, 409},
		"escape code":    {func(_ *pageClient, f url.Values) { f.Set("reason", "\x1b[2J") }, switchover, 409},
		"another node":   {func(_ *pageClient, f url.Values) { f.Set("node", "work1-3") }, switchover, 409},
		"another time":   {func(_ *pageClient, f url.Values) { f.Set("at", "2030-03-02T03:00") }, switchover, 409},
		"repeat button":  {func(_ *pageClient, f url.Values) { f.Set("repeat", "yes") }, switchover, 303},
		"new schedule":   {func(v *pageClient, _ url.Values) { v.scheduleSwitchover() }, switchover, 409},
		"changed epoch":  {func(v *pageClient, _ url.Values) { v.Elect("work1-2") }, switchover, 409},
		"candidate gone": {func(v *pageClient, _ url.Values) { v.Silent = []fsm.NodeID{"work1-1"} }, switchover, 409},
		"cut off":        {func(v *pageClient, _ url.Values) { v.LeaderlessFor = time.Minute }, switchover, 409},
		"user removed": {
			func(v *pageClient, _ url.Values) { v.Apply(fsm.UserDrop{Name: "operator"}) }, switchover, 403,
		},
		"now a viewer": {func(v *pageClient, _ url.Values) {
			v.Apply(fsm.UserPut{User: fsm.User{Name: "operator", Role: fsm.Viewer}})
		}, switchover, 403},
		"double click": {func(v *pageClient, f url.Values) {
			v.wantResponse(v.post(switchover, f), 303, "")
			v.Apply(fsm.OperationDrop{Group: 1, ID: v.State.Groups[1].Op.ID})
		}, switchover, 409},
		"writes off": {func(v *pageClient, _ url.Values) {
			*v = *newAnonymousClient(v.t, "healthy", rest.Access{}).logInAs(ui.PageRequest{By: "root@h1"})
			v.wantResponse(v.get(switchover), 403, "api.writes is off")
		}, switchover, 403},
	} {
		t.Run(name, func(t *testing.T) {
			v := newAnonymousClient(t, "healthy", rest.Access{Writes: true})
			v.logInAs(ui.PageRequest{By: "operator", User: true})
			form := v.dryRun(switchover, "switchover", "work1-2", "")
			x.modify(v, form)
			before := v.State
			v.wantResponse(v.post(x.path, form), x.status, "")
			if v.State != before {
				t.Error("the state changed")
			}
		})
	}
}

func (v *pageClient) scheduleSwitchover() {
	v.Apply(fsm.OperationPut{Group: 1, Operation: fsm.Operation{
		ID: "later", Kind: fsm.Switchover, To: "work1-3", By: fsm.UserAuthor("anna"), Due: v.Now.Add(time.Hour),
	}})
}

func TestMistypedConfirmationKeepsTheForm(t *testing.T) {
	v := newOperatorClient(t, "healthy")
	form := v.dryRun(switchover+"?node=work1-3", "switchover", "work1-", "")
	w := v.post(switchover, form)
	v.wantResponse(w, 409, "Nothing was changed: the name that you typed is not work1-2")
	v.wantResponse(w, 409, "Switch over to work1-3 now")
	form.Set("confirm", "work1-2")
	v.wantResponse(v.post(switchover, form), 303, "")
}

func TestPlanAndResultMentionTheSchedule(t *testing.T) { synctest.Test(t, checkScheduleIsMentioned) }

func checkScheduleIsMentioned(t *testing.T) {
	v := newOperatorClient(t, "healthy")
	v.scheduleSwitchover()
	v.wantResponse(v.get(switchover), 200, "The switchover to work1-3 stays scheduled for 2030-03-01 05:14:00 CET")
	v.wantResponse(v.get("/ui/group/1/cancel"), 200, "Cancel the switchover to work1-3 scheduled for 2030-03-01 05:14")
	v.wantResponse(v.post(switchover, v.dryRun(switchover, "switchover", "work1-2", "")), 303, "")
	v.Apply(fsm.OperationDrop{Group: 1, ID: v.State.Groups[1].Op.ID, Reason: fsm.Quote("a lock")})
	w := v.get("/ui/group/1")
	v.wantResponse(w, 200, "The switchover to work1-1 requested at 2030-03-01 04:14:00 CET was aborted: a lock.")
	v.wantResponse(w, 200, "A switchover to work1-3 at 2030-03-01 05:14:00 CET, requested by anna.")
}

func TestRestartShowsItsResult(t *testing.T) { synctest.Test(t, checkRestartResult) }

func checkRestartResult(t *testing.T) {
	const restart = "/ui/group/1/restart"
	v := newOperatorClient(t, "healthy")
	v.wantResponse(v.get(restart), 200, "Restart work1-1 now")
	result := v.post(restart, v.dryRun(restart, "restart --node work1-1", "work1-1", "")).Header().Get("Location")
	for _, step := range []struct {
		postmaster int
		silent     []fsm.NodeID
		want       string
	}{
		{v.Postmaster, nil, "is in progress: PostgreSQL has not stopped yet"},
		{0, nil, "is in progress: "},
		{0, []fsm.NodeID{"work1-1"}, "has no known result"},
		{101, nil, "is done"},
		{0, nil, "is done"},
	} {
		v.Postmaster, v.Silent = step.postmaster, step.silent
		v.advanceClock(time.Second)
		v.wantResponse(v.get(result), 200, "The restart of work1-1 requested at 2030-03-01 04:14:00 CET "+step.want)
	}
	v.wantResponse(v.get("/ui/history"), 200, "restart of work1-1, requested by root@h1")
}

func TestGroupWithoutStandbyOffersNoSwitchover(t *testing.T) { synctest.Test(t, checkLonePrimary) }

func checkLonePrimary(t *testing.T) {
	v := newOperatorClient(t, "healthy")
	e := v.State.Groups[1].Epoch
	v.Apply(
		fsm.SyncPropose{Group: 1, Epoch: e}, fsm.SyncConfirm{Group: 1, Epoch: e},
		fsm.NodeRemove{Node: "work1-1"}, fsm.NodeRemove{Node: "work1-3"},
	)
	page := v.get("/ui/group/1").Body.String()
	require.Contains(t, page, "Begin maintenance…")
	require.NotContains(t, page, "Switch over…")
}

func TestLoginWithoutLeader(t *testing.T) {
	v := newAnonymousClient(t, "cut-off", rest.Access{ReadsClosed: true})
	code := func() url.Values {
		form := v.loginForm(ui.Requester{Node: "coord-1"}, ui.PageRequest{By: "viewer", User: true})
		form.Set("next", "//evil.example")
		return form
	}
	first, late := code(), code()
	w := v.post("/ui/login", first)
	h := w.Header()
	if h.Get("Location") != "/ui/" || !strings.HasSuffix(h.Get("Set-Cookie"), "HttpOnly; Secure; SameSite=Lax") {
		t.Errorf("%d %v", w.Code, h)
	}
	v.wantResponse(v.get("/ui/history"), 200, "as viewer")
	v.wantResponse(v.get("/history"), 401, "")
	v.wantResponse(v.post("/ui/login", first), 403, "code was already used")
	v.advanceClock(61 * time.Second)
	v.wantResponse(v.post("/ui/login", late), 403, "older than 60 s")

	right := url.Values{"user": {"admin"}, "password": {uitest.Secret}}
	v.wantResponse(v.post("/ui/login", right), 303, "")
	v.base = "http://coord-1"
	v.wantResponse(v.post("/ui/login", right), 403, "requires HTTPS")
	v.base = "https://coord-1"
	for guesses := 0; v.post("/ui/login", url.Values{"user": {"admin"}}).Code != 429; guesses++ {
		if guesses > 100 {
			t.Fatal("passwords can be guessed without a limit")
		}
	}
}

func TestPasswordSessionNeedsCertificate(t *testing.T) {
	var refusal error
	v := newAnonymousClient(t, "healthy", rest.Access{CheckChain: func([]*x509.Certificate) error { return refusal }})
	right := url.Values{"user": {"admin"}, "password": {uitest.Secret}}
	v.wantResponse(v.post("/ui/login", right), 403, "also requires a valid client certificate")

	port := v.Handler
	v.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{{}}}}
		port.ServeHTTP(w, r)
	})
	require.Contains(t, v.get("/ui/history").Body.String(), "Log in")
	v.wantResponse(v.post("/ui/login", right), 303, "")
	v.wantResponse(v.get("/ui/history"), 200, "as admin")
	refusal = errors.New("revoked")
	require.Contains(t, v.get("/ui/history").Body.String(), "Log in")
}

func TestSessionsEnd(t *testing.T) {
	for name, end := range map[string]func(*pageClient){
		"logout": func(v *pageClient) { v.post("/ui/logout", nil) },
		"another login": func(v *pageClient) {
			first := v.header.Get("Cookie")
			v.logInAs(ui.PageRequest{By: "bob@h1"})
			v.header.Set("Cookie", first)
		},
		"idle":         func(v *pageClient) { v.advanceClock(31 * time.Minute) },
		"new password": func(v *pageClient) { v.Password = "another" },
		"12 hours": func(v *pageClient) {
			for range 25 {
				v.wantResponse(v.get("/ui/history"), 200, "")
				v.advanceClock(29 * time.Minute)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			v := newOperatorClient(t, "healthy")
			end(v)
			v.wantResponse(v.get("/ui/history"), 403, "Log in")
		})
	}
}

func TestOtherSitesStartNoDryRun(t *testing.T) {
	v := newOperatorClient(t, "healthy")
	for site, status := range map[string]int{"cross-site": 403, "same-site": 403, "same-origin": 200, "none": 200} {
		v.header.Set("Sec-Fetch-Site", site)
		v.wantResponse(v.get(switchover), status, "")
		v.wantResponse(v.get("/ui/group/1"), 200, "") // Alerts link to this page.
	}
}

func TestCancelAppliesOnlyToDisplayedOperation(t *testing.T) {
	const cancel = "/ui/group/1/cancel"
	v := newOperatorClient(t, "healthy")
	ask := func(id string, due time.Time) {
		op := fsm.Operation{ID: id, Kind: fsm.Switchover, To: "work1-1", By: fsm.UserAuthor(id), At: v.Now, Due: due}
		v.Apply(fsm.OperationPut{Group: 1, Operation: op})
	}
	ask("planned", v.Now.Add(time.Hour))
	ask("running", time.Time{})
	stale := v.dryRun(cancel, "switchover", "", "")
	v.wantResponse(v.post(cancel, v.dryRun(cancel+"?id=running", "switchover", "", "")), 303, "")
	v.wantResponse(v.post(cancel, stale), 409, "has changed since the dry run")
	if g := v.State.Groups[1]; g.Scheduled != nil || g.Op == nil {
		t.Errorf("scheduled: %v, in progress: %v", g.Scheduled, g.Op)
	}
}

func TestViewerEndsNoOtherSession(t *testing.T) {
	v := newOperatorClient(t, "healthy")
	own := v.header.Get("Cookie")
	v.advanceClock(time.Second)
	for range 1001 {
		v.header.Del("Cookie")
		v.logInAs(ui.PageRequest{By: "viewer", User: true})
	}
	v.header.Set("Cookie", own)
	v.wantResponse(v.get("/ui/history"), 200, "as root@h1")
}
