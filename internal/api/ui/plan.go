package ui

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/authz"
	"matriarch/internal/ops"
	"matriarch/internal/ops/admin"
	"matriarch/internal/util/audit"
	"matriarch/internal/view"
	"matriarch/transport/rpc"
)

// actionTimeout limits an action or its dry run. It is shorter than the HTTP server's write timeout, so that the error
// can still be sent.
const actionTimeout = 8 * time.Second

// actionPlan is a validated action, such as a switchover, that has not been executed yet. The confirmation page shows
// the exported fields.
type actionPlan struct {
	Title, Button string
	Fields        []formField // A changed field needs another dry run.
	Effects       []string
	Command       string // the equivalent command line
	Confirm       string // a name that the visitor has to type
	Reason        bool   // The visitor has to give a reason.
	Refusal       string
	Form          string // the single-use token of the confirmation form, once the dry run has passed

	runner  *ops.Runner // acts with the visitor's permissions
	st      view.Status
	state   *fsm.State // read through the Raft log
	g       fsm.Group
	subject string                      // identifies the operation or the Citus jobs that the action cancels
	options url.Values                  // the form's values, plus those that the dry run chose
	cmd     fsm.Command                 // the Raft command; nil if the action only makes an RPC
	run     func(context.Context) error // executes the action; if nil, cmd is submitted
}

type formField struct {
	Name, Label, Type, Value string
	Choices                  []string
}

// confirmationForm is the server's record of a confirmation page that it showed after a successful dry run of an
// action. The record permits one execution of the action, provided that the group's lease and the action's command have
// not changed since the dry run.
type confirmationForm struct {
	who, path, command, subject string
	lease                       fsm.Lease
	epoch                       fsm.Epoch
	options                     url.Values
}

// denyReason says why the client may not execute actions, or returns "" if it may. It need not check for HTTPS, because
// a login is only recognized over HTTPS.
func (p *pageData) denyReason(s *fsm.State) string {
	switch {
	case !p.s.cfg.Writes:
		return "This page is read-only: api.writes is off on this node."
	case p.Who == nil:
		return "Actions require a login."
	case !p.Who.role(s, p.s.now()).Covers(fsm.Operator):
		return "Actions require the operator role."
	}
	return ""
}

// admitAction reports whether the requested action exists and the visitor may use it. If not, admitAction writes the
// error response.
func (s *Server) admitAction(w http.ResponseWriter, p *pageData) bool {
	switch why := p.denyReason(p.st.State); {
	case why != "":
		p.describeAction("").LogDenial(s.cfg.Log, &s.denials)
		s.renderMessage(w, p, http.StatusForbidden, "Not allowed", why)
	case strings.HasSuffix(p.r.Header.Get("Sec-Fetch-Site"), "-site"):
		// A dry run is a GET request, which the protection against cross-origin requests allows. But it adds an entry
		// to the Raft log, and a browser sends its client certificate even if another site triggered the request.
		s.renderMessage(w, p, http.StatusForbidden, "Not allowed",
			"Another site sent this request. Choose the action on Matriarch's own page.")
	case actions[p.r.PathValue("action")] == nil || p.st.State == nil || !p.findGroup():
		s.notFound(w, p)
	default:
		return true
	}
	return false
}

// describeAction returns the audit entry of an action that is equivalent to the given command line.
func (p *pageData) describeAction(command string) audit.Entry {
	who := cmp.Or(p.Who, &visitor{})
	return audit.Entry{User: who.Name, Address: p.r.RemoteAddr, Action: "page_action", Detail: command}
}

// buildPlan validates the requested action without executing it. It uses a linearizable read of the cluster state
// (through the Raft log), because the local copy on a partitioned node may not show a new primary or the removal of a
// user.
func (p *pageData) buildPlan(ctx context.Context, options url.Values, reason string) (*actionPlan, error) {
	a := &actionPlan{Title: "Not possible", options: options}
	state, err := p.s.cfg.Source.Snapshot(ctx)
	if err != nil {
		return a, fmt.Errorf("could not reach the Raft leader: %w", err)
	}
	if why := p.denyReason(state); why != "" {
		return a, errors.New(why)
	}
	var known bool
	a.g, known = state.Groups[p.Group]
	if !known {
		return a, errors.New("the group was removed")
	}
	a.st = admin.ReadSettledStatus(ctx, p.s.cfg.Source)
	a.st.State, a.state = state, state
	caller := rpc.CallerWithRole(p.Who.role(state, p.s.now()))
	authorize := func(_ context.Context, to fsm.Node, m *rpc.Method, request any) error {
		body, err := json.Marshal(request)
		if err == nil {
			_, err = authz.CheckCall(rpc.Request{Caller: caller, To: to.ID, State: state}, m.Name, body)
		}
		return err
	}
	by := fsm.Author{Kind: fsm.AuthorPage, Name: p.Who.Name, Host: clientHost(p.r), Comment: reason}
	client := ops.Local{
		Node: p.s.cfg.Source, Log: p.s.cfg.Log, By: by, Request: p.describeAction(""), Authorize: authorize,
	}
	a.runner = &ops.Runner{Client: client, By: by, Now: p.s.now}
	if err := actions[p.r.PathValue("action")](a, ctx); err != nil || a.cmd == nil {
		return a, err
	}
	return a, a.runner.CheckCommands(ctx, a.st, a.cmd)
}

// execute runs the confirmed action, which is also recorded in the cluster's history.
func (a *actionPlan) execute(ctx context.Context) error {
	if a.run == nil {
		return a.runner.Submit(ctx, a.cmd)
	}
	return a.run(ctx)
}

func (s *Server) serveDryRun(w http.ResponseWriter, r *http.Request) {
	p := s.newPageData(r)
	if !s.admitAction(w, p) {
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), actionTimeout)
	defer cancel()
	a, err := p.buildPlan(ctx, r.URL.Query(), "")
	if err != nil {
		a.Refusal = err.Error()
	} else {
		a.Form = s.forms.put(s.now(), p.Who.Name, confirmationForm{
			p.Who.Name, p.Path, a.Command, a.subject, a.g.Lease,
			a.g.Epoch, a.options,
		})
	}
	p.Title = a.Title
	p.At = formatTime(s.now())
	p.Body = a
	s.render(w, p, http.StatusOK, "action")
}

// maxReasonLength is the maximum number of characters in the reason that a visitor gives for an action.
const maxReasonLength = 100

// executeAction handles a submitted confirmation form. It repeats the dry run, and executes the action if the result is
// unchanged. The action continues if the browser disconnects.
func (s *Server) executeAction(w http.ResponseWriter, r *http.Request) {
	p := s.newPageData(r)
	if !s.admitAction(w, p) {
		return
	}
	f, ok := s.forms.get(s.now(), r.PostFormValue("form"), true)
	if !ok || f.who != p.Who.Name || f.path != p.Path {
		s.renderMessage(w, p, http.StatusConflict, "Form already used", "This form was submitted before, or is older "+
			"than ten minutes. This request changed nothing. Check the current state before you try again.")
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), actionTimeout)
	defer cancel()
	reason := strings.TrimSpace(r.PostFormValue("reason"))
	a, err := p.buildPlan(ctx, f.options, reason)
	switch {
	case a.state != nil && (a.g.Epoch != f.epoch || a.g.Lease != f.lease):
		err = errors.New("the primary has changed since the dry run")
	case err != nil:
	case a.Command != f.command || a.subject != f.subject:
		err = errors.New("the cluster state has changed since the dry run")
	case strings.TrimSpace(r.PostFormValue("confirm")) != a.Confirm:
		err = fmt.Errorf("the name that you typed is not %s", a.Confirm)
	case a.Reason && reason == "", len([]rune(reason)) > maxReasonLength, ops.HasUnprintable(reason):
		err = fmt.Errorf("enter a reason of 1 to %d printable characters", maxReasonLength)
	}
	if err != nil {
		p.describeAction(f.command).Log(s.cfg.Log, false)
		s.renderMessage(w, p, http.StatusConflict, "Nothing was changed", "Refused: "+err.Error())
		return
	}
	err = a.execute(ctx)
	p.describeAction(a.Command).Log(s.cfg.Log, err == nil)
	s.statuses.invalidate()
	s.citus.invalidate()
	switch {
	case ops.IsError[*ops.RefusedError](err):
		s.renderMessage(w, p, http.StatusConflict, "Nothing was changed", "Refused: "+err.Error())
	case err != nil:
		s.renderMessage(w, p, http.StatusServiceUnavailable, "Not confirmed",
			"Check the current state before you try again: "+err.Error())
	default:
		http.Redirect(w, r, either(r.PathValue("action") == "rebalance-stop", "/ui/citus",
			fmt.Sprintf("/ui/group/%d", p.Group)), http.StatusSeeOther)
	}
}
