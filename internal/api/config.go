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

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/ops"
	"matriarch/internal/view"
)

// applyTimeout is how long an answer waits until this node has applied the requested change.
const applyTimeout = 2 * time.Second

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
	_, n, _, err := s.localGroup(ctx)
	if err != nil {
		return answer{}, err
	}
	// Keys that already have the requested value are skipped, so this node's possibly older state is not enough.
	runner := s.runner(r, true)
	st, err := runner.Client.Cluster(ctx)
	if err != nil {
		return answer{}, err
	}
	if whole {
		shown := configView(st).(map[string]any)
		delete(shown, "matriarch")
		shown["postgresql"] = postgresqlView(st.State.Cluster.Tuning.Scopes[tuned(st.State, n)])
		replace(doc, shown)
	}
	res, err := runner.Configure(ctx, st, ops.ConfigOptions{
		Edit:  func(state *fsm.State) ([]fsm.Command, error) { return changes(state, n, doc, r.by) },
		Merge: !whole, // A repeated PUT would undo the concurrent change.
	})
	if _, isInvalid := errors.AsType[*ops.InvalidError](err); isInvalid {
		return answer{}, bad("%w", err)
	} else if err != nil {
		return answer{}, withRefusalStatus(err, http.StatusConflict)
	}
	ctx, cancel := context.WithTimeout(ctx, applyTimeout)
	defer cancel()
	_ = admin.Poll(ctx, admin.Often, func() (bool, error) { // After a timeout, the answer shows an older state.
		st = s.cfg.Source.Status(ctx)
		return st.State.Index >= res.Index, nil
	})
	return answer{http.StatusOK, configView(st)}, nil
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
