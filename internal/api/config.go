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
	"matriarch/internal/ops"
	"matriarch/internal/poll"
	"matriarch/internal/view"
)

// applyTimeout is how long an answer waits until this node has applied the requested change.
const applyTimeout = 2 * time.Second

// ignoredKeys are settings of Patroni that need no counterpart.
var ignoredKeys = []string{"loop_wait", "retry_timeout", "use_pg_rewind", "use_slots"}

// patroniKey maps a setting of Patroni to one of Matriarch.
type patroniKey struct {
	name           string
	isGroupSetting bool
	setting        string                            // the key for 'matriarch config set'
	get            func(fsm.Settings, fsm.Group) any // the value in Patroni's form
	convert        func(string) string               // from Patroni's form; nil if the forms are equal
}

var patroniKeys = []patroniKey{
	{"ttl", false, "ttl", func(s fsm.Settings, _ fsm.Group) any { return s.TTL.Seconds() }, inSeconds},
	{
		"maximum_lag_on_failover", false, "maximum_lag",
		func(s fsm.Settings, _ fsm.Group) any { return s.MaximumLag }, nil,
	},
	{
		"primary_start_timeout", false, "restart_wait",
		func(s fsm.Settings, _ fsm.Group) any { return s.RestartWait.Seconds() }, inSeconds,
	},
	{"pause", true, "paused", func(_ fsm.Settings, g fsm.Group) any { return isPaused(g) }, nil},
	{"failsafe_mode", true, "failsafe", func(_ fsm.Settings, g fsm.Group) any { return g.Failsafe }, nil},
	{
		"synchronous_mode", true, "mode",
		func(_ fsm.Settings, g fsm.Group) any { return patroniMode(g.Mode) }, convertMode,
	},
	{"synchronous_mode_strict", true, "strict", func(_ fsm.Settings, g fsm.Group) any { return g.Strict }, nil},
	{
		"synchronous_node_count", true, "synchronous_node_count",
		func(_ fsm.Settings, g fsm.Group) any { return g.Confirmers() }, nil,
	},
	{
		"maximum_lag_on_syncnode", true, "maximum_lag_on_syncnode",
		func(_ fsm.Settings, g fsm.Group) any { return g.SyncLag }, orNoLimit,
	},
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

func convertMode(v string) string {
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
	n, _ := st.OwnNode()
	g, set := st.State.Groups[n.Group], st.State.Cluster.Settings
	out := map[string]any{
		"postgresql": postgresqlView(st.State.ParametersOf(n.ID, st.State.RevisionOf(n.ID))),
		"matriarch":  matriarchSection(set),
	}
	for _, k := range patroniKeys {
		out[k.name] = k.get(set, g)
	}
	if slots := slotsView(g); len(slots) > 0 {
		out["slots"] = slots
	}
	return out
}

// matriarchSection returns the cluster's settings for which Patroni has no key.
func matriarchSection(set fsm.Settings) map[string]any {
	out := map[string]any{}
	for _, x := range fsm.ClusterSettings(&set) {
		isSame := func(k patroniKey) bool { return !k.isGroupSetting && k.setting == x.Key }
		if !slices.ContainsFunc(patroniKeys, isSame) {
			out[x.Key] = x.Get()
		}
	}
	return out
}

// configure answers PATCH /config and PUT /config. null selects a key's default. A PUT treats a missing key as null,
// except in the section matriarch.
func (s *Server) configure(ctx context.Context, r request) (answer, error) {
	whole := r.pattern == "PUT /config"
	var doc map[string]any
	if err := r.decodeRequired(&doc); err != nil {
		return answer{}, err
	}
	if len(doc) == 0 {
		return answer{}, badRequestf("no setting is named")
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
		shown["postgresql"] = postgresqlView(st.State.Cluster.Tuning.Scopes[parameterScope(st.State, n)])
		nullMissingKeys(doc, shown)
	}
	res, err := runner.Configure(ctx, st, ops.ConfigOptions{
		Edit:  func(state *fsm.State) ([]fsm.Command, error) { return buildCommands(state, n, doc, r.by) },
		Merge: !whole, // A repeated PUT would undo the concurrent change.
	})
	if invalid, ok := errors.AsType[*ops.InvalidError](err); ok {
		return answer{}, badRequestf("%w", invalid.Err)
	} else if err != nil {
		return answer{}, withRefusalStatus(err, http.StatusConflict)
	}
	ctx, cancel := context.WithTimeout(ctx, applyTimeout)
	defer cancel()
	_ = poll.Until(ctx, poll.Interval, func() (bool, error) { // After a timeout, the answer shows an older state.
		st = s.cfg.Source.Status(ctx)
		return st.State.Index >= res.Index, nil
	})
	return answer{http.StatusOK, configView(st)}, nil
}

// nullMissingKeys sets each key of shown that doc does not have to null.
func nullMissingKeys(doc, shown map[string]any) {
	for k, v := range shown {
		given, there := doc[k]
		if !there {
			doc[k] = nil
			continue
		}
		inner, a := given.(map[string]any)
		old, b := v.(map[string]any)
		if a && b {
			nullMissingKeys(inner, old)
		}
	}
}

// buildCommands returns the commands that apply a document. A key that has the requested value already needs none.
func buildCommands(s *fsm.State, n fsm.Node, doc map[string]any, by string) (todo []fsm.Command, err error) {
	g := s.Groups[n.Group]
	set, policy := s.Cluster.Settings, fsm.GroupSet{Group: g.ID, By: by}
	for _, name := range slices.Sorted(maps.Keys(doc)) {
		v := doc[name]
		var more []fsm.Command
		switch i := slices.IndexFunc(patroniKeys, func(k patroniKey) bool { return k.name == name }); {
		case name == "pause" && g.Maintenance != nil && v != true:
			err = statusErrorf(http.StatusConflict, "group %d is under maintenance, begun by %s: end it with "+
				"'matriarch maintenance end --group %d'", g.ID, g.Maintenance.By, g.ID)
		case i >= 0:
			err = patroniKeys[i].change(&set, &policy, s.Cluster.Settings, g, v)
		case slices.Contains(ignoredKeys, name):
		case name == "postgresql":
			more, err = buildParameterCommands(s, n, v, by)
		case name == "slots":
			more, err = buildSlotCommands(g, v)
		case name == "matriarch":
			err = applyMatriarchSection(&set, v)
		default:
			err = badRequestf("unknown setting %q: GET /config shows all there are, those that Patroni does not "+
				"have under matriarch", name)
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

// change sets one of Patroni's keys, unless it has the value already.
func (k patroniKey) change(set *fsm.Settings, policy *fsm.GroupSet, now fsm.Settings, g fsm.Group, v any) error {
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
	if k.convert != nil {
		text = k.convert(text)
	}
	if k.isGroupSetting {
		err = policy.Assign(k.setting + "=" + text)
	} else {
		err = fsm.ClusterSettings(set).Set(k.setting, text)
	}
	if err != nil {
		return badRequestf("%s: %w", k.name, err)
	}
	return nil
}

// applyMatriarchSection changes the cluster's settings for which Patroni has no key.
func applyMatriarchSection(set *fsm.Settings, v any) error {
	section, err := object("matriarch", v)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(section)) {
		v := section[name]
		if v == nil {
			v = matriarchSection(fsm.DefaultSettings())[name]
		}
		text, err := scalar("matriarch."+name, v)
		if err != nil {
			return err
		}
		if text == matriarchSection(*set)[name] {
			continue
		}
		if err := fsm.ClusterSettings(set).Set(name, text); err != nil {
			return badRequestf("matriarch: %w", err)
		}
	}
	return nil
}

func scalar(name string, v any) (string, error) {
	switch v.(type) {
	case map[string]any, []any, nil:
		return "", badRequestf("%s: a text, a number, true or false is needed", name)
	}
	return fmt.Sprint(v), nil
}

// object returns a section of a document. null is an empty section.
func object(name string, v any) (map[string]any, error) {
	section, ok := v.(map[string]any)
	if !ok && v != nil {
		return nil, badRequestf("%s: an object is needed", name)
	}
	return section, nil
}
