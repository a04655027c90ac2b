package admin

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/pgmanager"
	"matriarch/transport"
)

// Takes is what a call takes of a user, who is no node.
type Takes struct {
	Role fsm.Role // what a viewer may do changes nothing
	What string   // for the history; empty: the state tells of it by itself, or nothing changes
	Node bool     // the line is about the node that is called; without, what is asked of every node is one line
}

// calls are all that users may make. A call that is not here is for nodes only.
var calls = map[string]func(*fsm.State, json.RawMessage) (Takes, error){
	CallStatus:      always(fsm.Viewer, ""),
	CallWouldSwitch: always(fsm.Viewer, ""),
	CallPage:        always(fsm.Viewer, ""), // the session has the user's role
	CallJudge:       always(fsm.Viewer, ""),
	CallBackups:     byRequest(roleForBackupsRequest),
	CallRestart:     always(fsm.Operator, "restart"),
	CallReinit:      always(fsm.Operator, "reinit"),
	CallReload:      always(fsm.Operator, "reload"),
	CallTransfer:    always(fsm.Operator, "transfer of Raft's leadership"),
	CallSupport:     always(fsm.Operator, ""), // PostgreSQL's log has people's SQL
	CallOwn:         always(fsm.Operator, ""), // files may have passwords
	CallSnapshot:    always(fsm.Admin, "snapshot of the control plane"),
	CallAdmin:       byRequest(takesCommand),
	CallCitus:       byRequest(takesCitus),
	CallKeys:        byRequest(takesKeys),

	CallUnloggedTables: always(fsm.Operator, ""), // The call opens a superuser's sessions, and reveals table names.
}

// commands are those of a Request.
var commands = map[string]func(*fsm.State, fsm.Command) Takes{
	fsm.OperationPut{}.Kind():     byCommand(takesOperation),
	fsm.OperationDrop{}.Kind():    plain(fsm.Operator, ""),
	fsm.GroupSet{}.Kind():         byCommand(takesPolicy),
	fsm.ParametersPut{}.Kind():    byCommand(takesParameters),
	fsm.MaintenanceSet{}.Kind():   byCommand(takesMaintenance),
	fsm.SlotPut{}.Kind():          plain(fsm.Operator, "permanent replication slot"),
	fsm.SlotDrop{}.Kind():         plain(fsm.Operator, "end of a permanent replication slot"),
	fsm.SlotClearUnsafe{}.Kind():  plain(fsm.Operator, "end of the report of an unsafe slot"),
	fsm.BackupBegin{}.Kind():      plain(fsm.Operator, ""),
	fsm.RestoreTestBegin{}.Kind(): plain(fsm.Operator, "restore test"),
	fsm.RestoreBegin{}.Kind():     plain(fsm.Admin, ""),
	fsm.RestoreMove{}.Kind():      plain(fsm.Admin, "end of a restore"),
	fsm.SettingsPut{}.Kind():      plain(fsm.Admin, "change of the cluster's settings"),
	fsm.TokenPut{}.Kind():         plain(fsm.Admin, "join token"),
	fsm.TokenDrop{}.Kind():        plain(fsm.Admin, "end of a join token"),
	fsm.NodePut{}.Kind(): byCommand(func(s *fsm.State, c fsm.NodePut) Takes {
		return Takes{Role: fsm.Admin, What: "change of the tags of " + member(s, c.Node.ID)}
	}),
	fsm.NodeRemove{}.Kind(): byCommand(func(s *fsm.State, c fsm.NodeRemove) Takes {
		return Takes{Role: fsm.Admin, What: "removal of " + member(s, c.Node)}
	}),
	fsm.GateSet{}.Kind():  plain(fsm.Admin, "end of the upgrade"),
	fsm.UserPut{}.Kind():  plain(fsm.Admin, ""),
	fsm.UserDrop{}.Kind(): plain(fsm.Admin, ""),
}

func always(r fsm.Role, what string) func(*fsm.State, json.RawMessage) (Takes, error) {
	return func(*fsm.State, json.RawMessage) (Takes, error) { return Takes{r, what, true}, nil }
}

func plain(r fsm.Role, what string) func(*fsm.State, fsm.Command) Takes {
	return func(*fsm.State, fsm.Command) Takes { return Takes{Role: r, What: what} }
}

func byCommand[C fsm.Command](f func(*fsm.State, C) Takes) func(*fsm.State, fsm.Command) Takes {
	return func(s *fsm.State, c fsm.Command) Takes { return f(s, c.(C)) }
}

func byRequest[R any](f func(*fsm.State, R) (Takes, error)) func(*fsm.State, json.RawMessage) (Takes, error) {
	return func(s *fsm.State, body json.RawMessage) (Takes, error) {
		var r R
		if err := json.Unmarshal(body, &r); err != nil {
			return Takes{}, &transport.Error{Code: transport.CodeBadRequest, Message: "decode request: " + err.Error()}
		}
		return f(s, r)
	}
}

// ForUsers reports whether users may make a call, given the role.
func ForUsers(call string) bool { return calls[call] != nil }

// TakesCall says what a call takes, by the newest state.
func TakesCall(s *fsm.State, call string, req json.RawMessage) (Takes, error) {
	f, known := calls[call]
	if !known {
		return Takes{}, &transport.Error{Code: transport.CodeRefused, Message: fmt.Sprintf("the call %s is for nodes only", call)}
	}
	return f(s, req)
}

func takesCommand(s *fsm.State, r Request) (Takes, error) {
	c, err := r.Command()
	if err != nil {
		return Takes{}, err
	}
	f, known := commands[c.Kind()]
	if !known {
		return Takes{}, &transport.Error{Code: transport.CodeRefused, Message: fmt.Sprintf("the command %s is for nodes only", c.Kind())}
	}
	return f(s, c), nil
}

// member names a node for the history, which takes no words from a client.
func member(s *fsm.State, id fsm.NodeID) string {
	if n, ok := s.Nodes[id]; ok {
		return n.Name
	}
	return "a node that is not known"
}

func takesCitus(_ *fsm.State, r CitusRequest) (Takes, error) {
	switch r.Do {
	case CitusStatus, CitusPlan, CitusProgress:
		return Takes{Role: fsm.Viewer}, nil
	case CitusRebalance, CitusStop, CitusDrain, CitusUndrain:
		return Takes{Role: fsm.Operator, What: "citus " + string(r.Do)}, nil
	}
	return Takes{Role: fsm.Admin, What: fmt.Sprintf("removal of group %d", r.Group)}, nil
}

func takesKeys(_ *fsm.State, r KeysRequest) (Takes, error) {
	if r.Do == KeysShow {
		return Takes{Role: fsm.Viewer}, nil
	}
	return Takes{Role: fsm.Admin, What: "work on certificates or passwords"}, nil
}

func takesOperation(_ *fsm.State, c fsm.OperationPut) Takes {
	if c.Operation.AcceptLoss || c.Operation.Trust {
		return Takes{Role: fsm.Admin}
	}
	return Takes{Role: fsm.Operator}
}

// takesPolicy: the rest of a policy decides which commits a failover may lose.
func takesPolicy(_ *fsm.State, c fsm.GroupSet) Takes {
	if c == (fsm.GroupSet{Group: c.Group, Paused: c.Paused, By: c.By}) {
		return Takes{Role: fsm.Operator}
	}
	return Takes{Role: fsm.Admin}
}

// takesMaintenance: naming the primary, or accepting a loss, gives up what another member may have alone.
func takesMaintenance(_ *fsm.State, c fsm.MaintenanceSet) Takes {
	if c.Primary != "" || c.AcceptLoss {
		return Takes{Role: fsm.Admin}
	}
	return Takes{Role: fsm.Operator}
}

// takesParameters compares with what is set. A base that is yet to come would let a change in between go unseen.
func takesParameters(s *fsm.State, c fsm.ParametersPut) Takes {
	was, next := s.Cluster.Tuning.Scopes[c.Scope], c.Parameters
	was.HBA, next.HBA = ownLines(was.HBA), ownLines(next.HBA)
	names := fsm.Changed(was, next)
	if c.Base > s.Cluster.Tuning.Revision || slices.ContainsFunc(names, powerful) {
		return Takes{Role: fsm.Admin}
	}
	return Takes{Role: fsm.Operator}
}

// ownLines are lines of pg_hba.conf, but for the default ones alone: these are as good as none.
func ownLines(hba []string) []string {
	if !slices.ContainsFunc(hba, func(l string) bool { return !strings.EqualFold(strings.TrimSpace(l), fsm.DefaultLine) }) {
		return nil
	}
	return hba
}

var (
	// Parameters that run programs, load code or name files; pg_hba.conf and pg_ident.conf.
	reaching = regexp.MustCompile(`command|librar|path|director|_dir$|file|provider|location|options|conninfo|_init$|_proc$|\.conf$`)
	// Parameters by which confirmed commits, or the data, may be lost, and those that lift PostgreSQL's own checks.
	losing = []string{
		"fsync", "full_page_writes", "synchronous_commit", "archive_mode", "data_sync_retry", "zero_damaged_pages", "ignore_invalid_pages", "ignore_checksum_failure", "allow_system_table_mods",
		"session_replication_role", "row_security",
	}
	// Parameters whose values may hold secrets, and where they stand in lines of pg_hba.conf.
	telling      = regexp.MustCompile(`command|conninfo|passw|passphrase|secret|key|token|credential`)
	secretOfLine = regexp.MustCompile(`((?:passw|secret)\w*=)(?:"[^"]*"|\S+)`)
)

// powerful reports whether it takes an admin to set a parameter.
func powerful(name string) bool {
	return name != "search_path" && reaching.MatchString(name) || slices.Contains(losing, name)
}

// InNameOf makes a request the user's own: what the client says of who asks does not count, nor what only Matriarch itself may ask for.
func InNameOf(user, call string, req json.RawMessage) (json.RawMessage, error) {
	if call == CallPage {
		return json.Marshal(PageRequest{By: user, User: true})
	}
	if call != CallAdmin {
		return req, nil
	}
	var r Request
	if err := json.Unmarshal(req, &r); err != nil {
		return nil, &transport.Error{Code: transport.CodeBadRequest, Message: "decode request: " + err.Error()}
	}
	sign(reflect.ValueOf(&r), user)
	if r.OperationPut != nil {
		r.OperationPut.Operation.Sick = false
	}
	if r.OperationDrop != nil {
		r.OperationDrop.Reason, r.OperationDrop.Cancel = "cancelled by "+user, true
	}
	return json.Marshal(r)
}

// sign fills every field By.
func sign(v reflect.Value, user string) {
	switch v.Kind() {
	case reflect.Pointer:
		if !v.IsNil() {
			sign(v.Elem(), user)
		}
	case reflect.Struct:
		for i := range v.NumField() {
			f := v.Type().Field(i)
			switch {
			case !f.IsExported():
			case f.Name == "By" && f.Type.Kind() == reflect.String:
				v.Field(i).SetString(user)
			default:
				sign(v.Field(i), user)
			}
		}
	}
}

// hidden stands where a viewer would see a secret.
const hidden = "hidden"

// ForViewer takes out of an answer the values of parameters that may hold secrets.
func ForViewer(call string, answer json.RawMessage) (json.RawMessage, error) {
	switch call {
	case CallStatus:
		var st view.Status
		if err := json.Unmarshal(answer, &st); err != nil || st.State == nil {
			return answer, err
		}
		t := &st.State.Cluster.Tuning
		for scope, p := range t.Scopes {
			t.Scopes[scope] = Discreet(p)
		}
		for i := range t.Past {
			t.Past[i].Was = Discreet(t.Past[i].Was)
		}
		return json.Marshal(st)
	case CallJudge:
		var all []pgmanager.Change
		if err := json.Unmarshal(answer, &all); err != nil {
			return nil, err
		}
		all = slices.DeleteFunc(all, func(c pgmanager.Change) bool { return c.Then == hidden }) // as the viewer was told: no change
		for i, c := range all {
			if telling.MatchString(c.Name) {
				all[i].Now, all[i].Own, all[i].System = hidden, "", ""
			}
		}
		return json.Marshal(all)
	}
	return answer, nil
}

// Discreet hides the values that may hold secrets.
func Discreet(p fsm.Parameters) fsm.Parameters {
	p.Values = maps.Clone(p.Values)
	for name := range p.Values {
		if telling.MatchString(name) {
			p.Values[name] = hidden
		}
	}
	p.HBA = slices.Clone(p.HBA)
	for i, l := range p.HBA {
		p.HBA[i] = secretOfLine.ReplaceAllString(l, "${1}"+hidden)
	}
	return p
}
