package ui

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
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
	ConfirmRole   string // what that name stands for, if the button names another node
	Reason        bool   // The visitor has to give a reason.
	Refusal       string
	Notice        string // why the visitor's previous confirmation changed nothing
	Form          string // the single-use token of the confirmation form, once the dry run has passed

	runner  *ops.Runner // acts with the visitor's permissions
	st      view.Status
	state   *fsm.State // read through the Raft log
	g       fsm.Group
	subject string                      // identifies the operations or the Citus jobs that the plan mentions
	options url.Values                  // the values that the visitor has entered
	cmd     fsm.Command                 // the Raft command; nil if the action only makes an RPC
	run     func(context.Context) error // executes the action; if nil, cmd is submitted

	standbyRestart *standbyRestart // nil for all other actions
}

type formField struct {
	Name, Label, Type, Value string
	Choices                  []string
}

// confirmationForm is the server's record of a confirmation page that it showed after a successful dry run of an
// action. The record permits one execution of the action, provided that the form's fields, the group's lease and the
// action's command have not changed since the dry run.
type confirmationForm struct {
	who, path, command, subject string
	lease                       fsm.Lease
	epoch                       fsm.Epoch
	options                     url.Values // the values of the fields as the page showed them
	confirm                     string
	needsReason                 bool
}

// maxReasonLength is the maximum number of characters in the reason that a visitor gives for an action.
const maxReasonLength = 100

// checkInput returns an error unless the submitted values confirm exactly the plan that the page showed.
func (f confirmationForm) checkInput(posted url.Values) error {
	for name := range f.options {
		if posted.Get(name) != f.options.Get(name) {
			return errors.New("the options differed from those of the dry run")
		}
	}
	switch reason := strings.TrimSpace(posted.Get("reason")); {
	case strings.TrimSpace(posted.Get("confirm")) != f.confirm:
		return fmt.Errorf("the name that you typed is not %s", f.confirm)
	case f.needsReason && reason == "", len([]rune(reason)) > maxReasonLength, ops.HasUnprintable(reason):
		return fmt.Errorf("the reason must have 1 to %d printable characters", maxReasonLength)
	}
	return nil
}

// extractOptions returns those values of a submitted form that are options of the action.
func extractOptions(posted url.Values) url.Values {
	options := maps.Clone(posted)
	for _, name := range []string{"form", "confirm", "reason", "repeat"} {
		options.Del(name)
	}
	return options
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
	action := p.r.PathValue("action")
	if err := actions[action](a, ctx); err != nil {
		return a, err
	}
	if a.g.Scheduled != nil && action != "cancel" && action != "rebalance-stop" {
		a.addEffect("%s.", capitalize(view.ScheduleWarning(state, a.g)))
		a.subject = a.g.Scheduled.ID
	}
	if a.cmd == nil {
		return a, nil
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
	if p := s.newPageData(r); s.admitAction(w, p) {
		s.renderDryRun(w, p, r.URL.Query(), nil)
	}
}

// renderDryRun performs a dry run, and shows its plan with a new confirmation form. If the visitor has just submitted
// a form with invalid input, inputErr says what was wrong.
func (s *Server) renderDryRun(w http.ResponseWriter, p *pageData, options url.Values, inputErr error) {
	ctx, cancel := context.WithTimeout(p.r.Context(), actionTimeout)
	defer cancel()
	a, err := p.buildPlan(ctx, options, "")
	if err != nil {
		a.Refusal = err.Error()
	} else {
		shown := url.Values{}
		for _, field := range a.Fields {
			shown.Set(field.Name, field.Value)
		}
		a.Form = s.forms.put(s.now(), p.Who.Name, confirmationForm{
			who: p.Who.Name, path: p.Path, command: a.Command, subject: a.subject, lease: a.g.Lease, epoch: a.g.Epoch,
			options: shown, confirm: a.Confirm, needsReason: a.Reason,
		})
	}
	status := http.StatusOK
	if inputErr != nil {
		status, a.Notice = http.StatusConflict, inputErr.Error()
	}
	p.Title = a.Title
	p.At = formatTime(s.now())
	p.Body = a
	s.render(w, p, status, "action")
}

// submitForm handles both buttons of an action's form. The options and the confirmation are one form, so that the
// server sees the values that the visitor sees, whatever the browser has restored or the script has missed.
func (s *Server) submitForm(w http.ResponseWriter, r *http.Request) {
	p := s.newPageData(r)
	if !s.admitAction(w, p) {
		return
	}
	if r.PostFormValue("repeat") != "" {
		http.Redirect(w, r, p.Path+"?"+extractOptions(r.PostForm).Encode(), http.StatusSeeOther)
		return
	}
	secret := r.PostFormValue("form")
	f, ok := s.forms.get(s.now(), secret, false)
	if ok && f.who == p.Who.Name && f.path == p.Path {
		if err := f.checkInput(r.PostForm); err != nil {
			p.describeAction(f.command).Log(s.cfg.Log, false)
			s.renderDryRun(w, p, extractOptions(r.PostForm), err)
			return
		}
		if _, isUnused := s.forms.get(s.now(), secret, true); isUnused {
			s.executeAction(w, p, f)
			return
		}
	}
	s.renderMessage(w, p, http.StatusConflict, "Form already used", "This form was submitted before, or is older "+
		"than ten minutes. This request changed nothing. Check the current state before you try again.")
}

// executeAction repeats the dry run of a confirmed action, and executes the action if the result is unchanged. The
// action continues if the browser disconnects.
func (s *Server) executeAction(w http.ResponseWriter, p *pageData, f confirmationForm) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(p.r.Context()), actionTimeout)
	defer cancel()
	a, err := p.buildPlan(ctx, f.options, strings.TrimSpace(p.r.PostFormValue("reason")))
	switch {
	case a.state != nil && (a.g.Epoch != f.epoch || a.g.Lease != f.lease):
		err = errors.New("the primary has changed since the dry run")
	case err == nil && (a.Command != f.command || a.subject != f.subject):
		err = errors.New("the cluster state has changed since the dry run")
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
		http.Redirect(w, p.r, s.prepareResultPage(p, a), http.StatusSeeOther)
	}
}

// prepareResultPage returns the path of the page that shows the result of an executed action.
func (s *Server) prepareResultPage(p *pageData, a *actionPlan) string {
	switch {
	case p.r.PathValue("action") == "rebalance-stop":
		return "/ui/citus"
	case a.standbyRestart != nil:
		return fmt.Sprintf("/ui/group/%d?restart=%s", p.Group, s.restarts.put(s.now(), p.Who.Name, a.standbyRestart))
	}
	return fmt.Sprintf("/ui/group/%d", p.Group)
}
