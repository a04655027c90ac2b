package api

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/view"
	"matriarch/transport"
)

const (
	judgeLimit = 5 * time.Second
	settled    = 2 * time.Second // how long an answer waits for this node to know of its own change
)

// ignored are keys of Patroni's for which nothing here has to be set.
var ignored = []string{"loop_wait", "retry_timeout", "use_pg_rewind", "use_slots"}

// key is one of Patroni's settings, and what stands for it here.
type key struct {
	name  string
	group bool                              // it is the group's, not the cluster's
	ours  string                            // as 'matriarch config set' has it
	get   func(fsm.Settings, fsm.Group) any // as Patroni writes it
	text  func(string) string               // Patroni's value as ours; nil: the same
}

var keys = []key{
	{"ttl", false, "ttl", func(s fsm.Settings, _ fsm.Group) any { return s.TTL.Seconds() }, inSeconds},
	{"maximum_lag_on_failover", false, "maximum_lag", func(s fsm.Settings, _ fsm.Group) any { return s.MaximumLag }, nil},
	{"primary_start_timeout", false, "restart_wait", func(s fsm.Settings, _ fsm.Group) any { return s.RestartWait.Seconds() }, inSeconds},
	{"pause", true, "paused", func(_ fsm.Settings, g fsm.Group) any { return unattended(g) }, nil},
	{"failsafe_mode", true, "failsafe", func(_ fsm.Settings, g fsm.Group) any { return g.Failsafe }, nil},
	{"synchronous_mode", true, "mode", func(_ fsm.Settings, g fsm.Group) any { return patroniMode(g.Mode) }, ourMode},
	{"synchronous_mode_strict", true, "strict", func(_ fsm.Settings, g fsm.Group) any { return g.Strict }, nil},
	{"synchronous_node_count", true, "synchronous_node_count", func(_ fsm.Settings, g fsm.Group) any { return g.Confirmers() }, nil},
	{"maximum_lag_on_syncnode", true, "maximum_lag_on_syncnode", func(_ fsm.Settings, g fsm.Group) any { return g.SyncLag }, orNoLimit},
}

func inSeconds(v string) string {
	if strings.Trim(v, "0123456789.") == "" {
		return v + "s"
	}
	return v
}

func patroniMode(m fsm.Mode) any {
	if m == fsm.Quorum {
		return m
	}
	return m == fsm.On
}

func ourMode(v string) string {
	switch v {
	case "true":
		return string(fsm.On)
	case "false":
		return string(fsm.Off)
	}
	return v
}

func orNoLimit(v string) string {
	if v == "-1" {
		return "0"
	}
	return v
}

// configView shows the asked node's group in Patroni's shape, and the cluster's other settings as text.
func configView(st view.Status) any {
	n, _ := st.Me()
	g, set := st.State.Groups[n.Group], st.State.Cluster.Settings
	out := map[string]any{"postgresql": postgresqlView(st.State.ParametersOf(n.ID, st.State.RevisionOf(n.ID))), "matriarch": others(set)}
	for _, k := range keys {
		out[k.name] = k.get(set, g)
	}
	if slots := slotsView(g); len(slots) > 0 {
		out["slots"] = slots
	}
	return out
}

// others are the cluster's settings for which Patroni has no key.
func others(set fsm.Settings) map[string]any {
	out := map[string]any{}
	for _, x := range fsm.ClusterSettings(&set) {
		if !slices.ContainsFunc(keys, func(k key) bool { return !k.group && k.ours == x.Key }) {
			out[x.Key] = x.Get()
		}
	}
	return out
}

// configure changes what GET /config shows. null is a key's default, and whole takes every key that is missing for null, but those of Matriarch's own.
func (s *Server) configure(ctx context.Context, r request, whole bool) (answer, error) {
	var doc map[string]any
	if err := r.needed(&doc); err != nil {
		return answer{}, err
	}
	if len(doc) == 0 {
		return answer{}, bad("no setting is named")
	}
	st, n, _, err := s.mine(ctx)
	if err != nil {
		return answer{}, err
	}
	// A PATCH names only what changes, so it can be repeated after a concurrent change. A PUT would undo that change.
	last, conflict, err := s.applyDocument(ctx, n, doc, whole, r.by)
	for retries := 0; conflict && !whole && retries < admin.MaxConflictRetries; retries++ {
		last, conflict, err = s.applyDocument(ctx, n, doc, whole, r.by)
	}
	if err != nil {
		return answer{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, settled)
	defer cancel()
	_ = admin.Poll(ctx, admin.Often, func() (bool, error) { // an answer that is a moment old is one all the same
		st = s.cfg.Source.Status(ctx)
		return st.State.Index >= last, nil
	})
	return answer{http.StatusOK, configView(st)}, nil
}

// applyDocument commits the changes that doc makes to the newest state, and returns the index of a state that has them.
// conflict is true if err is the refusal of a command because of a concurrent change.
func (s *Server) applyDocument(
	ctx context.Context, n fsm.Node, doc map[string]any, whole bool, by string,
) (index uint64, conflict bool, err error) {
	// Keys that already have the requested value are skipped, so this node's possibly older state is not enough.
	readCtx, cancel := context.WithTimeout(ctx, submitTimeout)
	defer cancel()
	state, err := s.cfg.Source.Snapshot(readCtx)
	if err != nil {
		return 0, false, err
	}
	if whole {
		shown := configView(view.Status{Node: n.ID, State: state}).(map[string]any)
		delete(shown, "matriarch")
		shown["postgresql"] = postgresqlView(state.Cluster.Tuning.Scopes[tuned(state, n)])
		replace(doc, shown)
	}
	todo, err := changes(state, n, doc, by)
	if err != nil {
		return 0, false, err
	}
	if err := s.wouldDo(ctx, state, todo); err != nil {
		return 0, false, err
	}
	index = state.Index
	for _, c := range todo {
		res, err := s.submit(ctx, c, http.StatusConflict)
		if err != nil {
			return 0, res.Conflict, err
		}
		index = max(index, res.Index)
	}
	return index, false, nil
}

// replace sets what is shown and missing in doc to null.
func replace(doc, shown map[string]any) {
	for k, v := range shown {
		given, there := doc[k]
		if !there {
			doc[k] = nil
			continue
		}
		inner, a := given.(map[string]any)
		old, b := v.(map[string]any)
		if a && b {
			replace(inner, old)
		}
	}
}

// wouldDo looks at all commands before the first is given.
func (s *Server) wouldDo(ctx context.Context, st *fsm.State, todo []fsm.Command) error {
	for _, c := range todo {
		b, err := fsm.Encode(c, "", time.Time{})
		if err != nil {
			return err
		}
		next, res := fsm.Apply(st, st.Index+1, b)
		if !res.OK {
			return bad("%s", res.Reason)
		}
		if err := s.validateOnServers(ctx, st, next); err != nil {
			return err
		}
		st = next
	}
	return nil
}

// validateOnServers asks every server whose parameters would change. If a node is up and does not answer, new values
// and lines are refused. A node that is down is skipped, and later leaves out what it cannot apply.
func (s *Server) validateOnServers(ctx context.Context, now, then *fsm.State) error {
	status := s.cfg.Source.Status(ctx)
	ctx, cancel := context.WithTimeout(ctx, judgeLimit)
	defer cancel()
	var all errgroup.Group
	for _, id := range then.NodeIDs() {
		n, revision := then.Nodes[id], then.RevisionOf(id)
		if n.Arbiter() || revision == now.RevisionOf(id) {
			continue
		}
		all.Go(func() error {
			old, next := now.ParametersOf(id, now.RevisionOf(id)), then.ParametersOf(id, revision)
			changes, err := admin.ValidateParameters.Send(ctx, s.cfg.Source, n, next)
			if said, ok := errors.AsType[*transport.Error](err); ok {
				return bad("%s: %w", n.Name, said)
			}
			if _, down := status.Silence(id); err != nil && !down && next.AddsTo(old) {
				return refuse(http.StatusServiceUnavailable,
					"nothing was changed, because %s could not validate the parameters: %w", n.Name, err)
			}
			for _, c := range changes {
				if c.Refused != "" {
					return bad("%s = %s: %s (%s)", c.Name, c.Then, c.Refused, n.Name)
				}
			}
			return nil
		})
	}
	return all.Wait()
}

// changes are the commands that a document stands for. What is so already needs none.
func changes(s *fsm.State, n fsm.Node, doc map[string]any, by string) (todo []fsm.Command, err error) {
	g := s.Groups[n.Group]
	set, policy := s.Cluster.Settings, fsm.GroupSet{Group: g.ID, By: by}
	for _, name := range slices.Sorted(maps.Keys(doc)) {
		v := doc[name]
		var more []fsm.Command
		switch i := slices.IndexFunc(keys, func(k key) bool { return k.name == name }); {
		case name == "pause" && g.Maintenance != nil && v != true:
			err = refuse(http.StatusConflict, "group %d is under maintenance, begun by %s: end it with 'matriarch maintenance end --group %d'", g.ID, g.Maintenance.By, g.ID)
		case i >= 0:
			err = keys[i].change(&set, &policy, s.Cluster.Settings, g, v)
		case slices.Contains(ignored, name):
		case name == "postgresql":
			more, err = postgresql(s, n, v, by)
		case name == "slots":
			more, err = slots(g, v)
		case name == "matriarch":
			err = ours(&set, v)
		default:
			err = bad("unknown setting %q: GET /config shows all there are, those that Patroni does not have under matriarch", name)
		}
		if err != nil {
			return nil, err
		}
		todo = append(todo, more...)
	}
	if !reflect.DeepEqual(set, s.Cluster.Settings) {
		todo = append(todo, s.Cluster.ReplaceSettings(set, by))
	}
	if policy.Values != nil { // first, as it may be refused for want of standbys
		todo = append([]fsm.Command{policy}, todo...)
	}
	return todo, nil
}

// change sets one of Patroni's keys, unless it has that value.
func (k key) change(set *fsm.Settings, policy *fsm.GroupSet, now fsm.Settings, g fsm.Group, v any) error {
	if v == nil {
		v = k.get(fsm.DefaultSettings(), now.NewGroup(g.ID))
	}
	text, err := scalar(k.name, v)
	if err != nil {
		return err
	}
	if text == fmt.Sprint(k.get(now, g)) {
		return nil
	}
	if k.text != nil {
		text = k.text(text)
	}
	if k.group {
		err = policy.Assign(k.ours + "=" + text)
	} else {
		err = fsm.ClusterSettings(set).Set(k.ours, text)
	}
	if err != nil {
		return bad("%s: %w", k.name, err)
	}
	return nil
}

// ours changes the cluster's settings for which Patroni has no key.
func ours(set *fsm.Settings, v any) error {
	section, err := object("matriarch", v)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(section)) {
		v := section[name]
		if v == nil {
			v = others(fsm.DefaultSettings())[name]
		}
		text, err := scalar("matriarch."+name, v)
		if err != nil {
			return err
		}
		if text == others(*set)[name] {
			continue
		}
		if err := fsm.ClusterSettings(set).Set(name, text); err != nil {
			return bad("matriarch: %w", err)
		}
	}
	return nil
}

func scalar(name string, v any) (string, error) {
	switch v.(type) {
	case map[string]any, []any, nil:
		return "", bad("%s: a text, a number, true or false is needed", name)
	}
	return fmt.Sprint(v), nil
}

// object is a section; null is an empty one.
func object(name string, v any) (map[string]any, error) {
	section, ok := v.(map[string]any)
	if !ok && v != nil {
		return nil, bad("%s: an object is needed", name)
	}
	return section, nil
}
