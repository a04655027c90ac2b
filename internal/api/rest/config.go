package rest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/util/errlist"
	"matriarch/internal/view"
)

// ignoredKeys are settings of Patroni that have no equivalent in Matriarch. A request may include them, and they have
// no effect.
var ignoredKeys = []string{"loop_wait", "retry_timeout", "use_pg_rewind", "use_slots"}

// formerKeys maps the names that Patroni used before version 3 to its present names.
var formerKeys = map[string]string{"master_start_timeout": "primary_start_timeout"}

// renameFormerKeys replaces Patroni's former names in a request. As in Patroni, the present name takes precedence.
func renameFormerKeys(doc map[string]any) {
	for former, present := range formerKeys {
		if v, isGiven := doc[former]; isGiven && doc[present] == nil {
			doc[present] = v
		}
		delete(doc, former)
	}
}

// patroniKey describes the Matriarch setting that corresponds to one key of Patroni's dynamic configuration.
type patroniKey struct {
	isGroupSetting bool
	setting        string              // the key for 'matriarch config set'
	value          any                 // in Patroni's form
	convert        func(string) string // from Patroni's form; nil if the forms are equal
}

// patroniKeys returns the supported keys of Patroni's configuration, with their current values from the cluster's
// settings and the group.
func patroniKeys(s fsm.Settings, g fsm.Group) map[string]patroniKey {
	var mode any = g.Mode == fsm.On
	if g.Mode == fsm.Quorum {
		mode = g.Mode
	}
	return map[string]patroniKey{
		"ttl":                     {false, "ttl", s.TTL.Seconds(), addSecondsUnit},
		"maximum_lag_on_failover": {false, "maximum_lag", s.MaximumLag, nil},
		"primary_start_timeout":   {false, "restart_wait", s.RestartWait.Seconds(), addSecondsUnit},
		"pause":                   {true, "paused", g.IsPaused(), nil},
		"failsafe_mode":           {true, "failsafe", g.Failsafe, nil},
		"synchronous_mode":        {true, "mode", mode, convertMode},
		"synchronous_mode_strict": {true, "strict", g.Strict, convertStrict},
		"synchronous_node_count":  {true, "synchronous_node_count", g.RequiredStandbys(), nil},
		"maximum_lag_on_syncnode": {true, "maximum_lag_on_syncnode", g.SyncLag, convertNoLimit},
	}
}

// addSecondsUnit appends "s" to a number without a unit, and returns any other text unchanged.
func addSecondsUnit(v string) string {
	if strings.Trim(v, "0123456789.") == "" {
		return v + "s"
	}
	return v
}

func convertMode(v string) string {
	return cmp.Or(map[string]string{"true": string(fsm.On), "false": string(fsm.Off)}[v], v)
}

// convertStrict converts false, Patroni's default, to Matriarch's default. Configuration tools send it unasked.
func convertStrict(v string) string {
	if isOn, err := strconv.ParseBool(v); err == nil && !isOn {
		return fsm.StrictAuto
	}
	return v
}

// convertNoLimit converts -1, Patroni's value for no limit, to Matriarch's value 0.
func convertNoLimit(v string) string {
	if v == "-1" {
		return "0"
	}
	return v
}

// configView returns the response to GET /config: the settings of this node's group in Patroni's format, and the
// cluster's other settings as strings in the section "matriarch".
func configView(st view.Status) any {
	g, set := ownGroup(st), st.State.Cluster.Settings
	out := patroniDocument(set, g, effectiveParameters(st.State, st.Node))
	out["matriarch"] = matriarchSection(set)
	return out
}

// patroniDocument returns the response to GET /config without the section "matriarch".
func patroniDocument(set fsm.Settings, g fsm.Group, p fsm.Parameters) map[string]any {
	out := map[string]any{"postgresql": postgresqlView(p)}
	for name, k := range patroniKeys(set, g) {
		out[name] = k.value
	}
	if slots := slotsView(g); len(slots) > 0 {
		out["slots"] = slots
	}
	return out
}

// matriarchSection returns the cluster's settings for which Patroni has no key.
func matriarchSection(set fsm.Settings) map[string]string {
	out := fsm.ClusterSettings(&set).Values()
	for _, k := range patroniKeys(set, fsm.Group{}) {
		if !k.isGroupSetting {
			delete(out, k.setting)
		}
	}
	return out
}

// updateConfig answers PATCH /config and PUT /config. A JSON null resets a key to its default. A PUT treats a missing
// key as null, except in the section "matriarch".
func (s *Server) updateConfig(ctx context.Context, r request) (answer, error) {
	isPut := r.pattern == "PUT /config"
	var doc map[string]any
	if err := decodeRequiredBody(r.body, &doc); err != nil {
		return answer{}, err
	}
	if len(doc) == 0 {
		return answer{}, badRequestf("the request contains no settings")
	}
	renameFormerKeys(doc)
	if _, _, err := s.localGroup(ctx); err != nil {
		return answer{}, err
	}
	// The state must be read through the Raft log. Keys that already have the requested value are skipped, so a stale
	// state could make the request skip a needed change.
	runner := s.newRunner(r, true)
	st, err := runner.Client.Cluster(ctx)
	if err != nil {
		return answer{}, err
	}
	n, _ := st.OwnNode()
	if c := st.State.Cluster; isPut {
		parameters := c.Parameters.Scopes[parameterScope(st.State, n)]
		nullMissingKeys(doc, patroniDocument(c.Settings, ownGroup(st), parameters))
	}
	res, err := runner.Configure(ctx, st, ops.ConfigOptions{
		Edit:   func(state *fsm.State) (fsm.ConfigChange, error) { return buildChange(state, n, doc, r.by) },
		Merge:  !isPut, // Retrying a PUT after a conflict would undo the concurrent change.
		NoWait: true,   // Patroni answers once the configuration is stored.

		HasNoForceFlag: true,
	})
	if err != nil {
		return answer{}, explainConfigError(err)
	}
	return answer{http.StatusOK, configView(ops.AwaitApplied(ctx, s.cfg.Source, res.Index))}, nil
}

// explainConfigError attaches the appropriate HTTP status to an error from changing the cluster's configuration.
func explainConfigError(err error) error {
	invalid, isInvalid := errors.AsType[*ops.InvalidError](err)
	switch unvalidated, isUnvalidated := errors.AsType[ops.NodeErrors](err); {
	case isInvalid:
		return badRequestf("%w", invalid.Err)
	case unvalidated.HasRefusal():
		return badRequestf("%w", unvalidated)
	case isUnvalidated:
		return fmt.Errorf("nothing was changed, because not every server could validate the parameters: %w",
			unvalidated)
	}
	return withRefusalStatus(err, http.StatusConflict)
}

// nullMissingKeys adds a null to the request doc for each key that exists in the current configuration but is missing
// from the request. It descends into nested sections.
func nullMissingKeys(doc, current map[string]any) {
	for key, value := range current {
		if _, isGiven := doc[key]; !isGiven {
			doc[key] = nil
		} else if section, isSection := doc[key].(map[string]any); isSection {
			currentSection, _ := value.(map[string]any)
			nullMissingKeys(section, currentSection)
		}
	}
}

// buildChange returns the Raft command that applies doc, the JSON body of a request to /config. Keys that already have
// the requested value are skipped. The error lists all invalid keys, and the command then covers the other keys.
func buildChange(s *fsm.State, n fsm.Node, doc map[string]any, by fsm.Author) (change fsm.ConfigChange, _ error) {
	var errs []error
	g := s.Groups[n.Group]
	set, groupSet := s.Cluster.Settings, fsm.GroupSet{Group: g.ID, By: by}
	keys, defaults := patroniKeys(set, g), patroniKeys(fsm.DefaultSettings(), set.NewGroup(g.ID))
	for _, name := range slices.Sorted(maps.Keys(doc)) {
		v := doc[name]
		var err error
		switch key, isPatroniKey := keys[name]; {
		case name == "pause" && g.Maintenance != nil && v != true:
			err = statusErrorf(http.StatusConflict, "%s is in maintenance mode, started by %s: end it with "+
				"'matriarch maintenance end%s'", s.Label(g.ID), g.Maintenance.By, s.Label(g.ID).Flag())
		case isPatroniKey:
			err = key.setValue(&set, &groupSet, name, cmp.Or(v, defaults[name].value))
		case slices.Contains(ignoredKeys, name):
		case name == "postgresql":
			change.Parameters, err = buildParameterCommands(s, n, v, by)
		case name == "slots":
			change.SlotPuts, change.SlotDrops, err = buildSlotCommands(g, v)
		case name == "matriarch":
			err = applyMatriarchSection(&set, v)
		default:
			err = badRequestf("unknown setting %q: GET /config lists all settings, with those that Patroni does not "+
				"have under \"matriarch\"", name)
		}
		errs = append(errs, err)
	}
	if !reflect.DeepEqual(set, s.Cluster.Settings) {
		change.Settings = new(s.Cluster.ReplaceSettings(set, by))
	}
	if groupSet.Values != nil {
		change.Group = &groupSet
	}
	return change, errlist.Join(errs...)
}

// setValue assigns v to the Matriarch setting that corresponds to the Patroni key k, unless the setting has that value
// already. A cluster-wide setting is changed directly in *set. A setting of one group is added to the command
// *groupSet.
func (k patroniKey) setValue(set *fsm.Settings, groupSet *fsm.GroupSet, name string, v any) error {
	text, err := parseScalar(name, v)
	if err != nil || text == fmt.Sprint(k.value) {
		return err
	}
	if k.convert != nil {
		text = k.convert(text)
	}
	if k.isGroupSetting {
		err = groupSet.Assign(k.setting + "=" + text)
	} else {
		err = fsm.ClusterSettings(set).Set(k.setting, text)
	}
	switch {
	case err == nil:
		return nil
	case name == k.setting: // The error already names the setting.
		return badRequestf("%w", err)
	}
	return badRequestf("%s: %w", name, err)
}

// applyMatriarchSection applies v, the section "matriarch" of a request, to the cluster's settings. That section holds
// the settings for which Patroni has no key.
func applyMatriarchSection(set *fsm.Settings, v any) error {
	section, err := parseObject("matriarch", v)
	errs := []error{err}
	for _, name := range slices.Sorted(maps.Keys(section)) {
		v := section[name]
		if value, isKnown := matriarchSection(fsm.DefaultSettings())[name]; v == nil && isKnown {
			v = value
		}
		text, err := parseScalar("matriarch."+name, v)
		if value, isKnown := matriarchSection(*set)[name]; err != nil || isKnown && text == value {
			errs = append(errs, err)
		} else if err := fsm.ClusterSettings(set).Set(name, text); err != nil {
			errs = append(errs, badRequestf("matriarch: %w", err))
		}
	}
	return errlist.Join(errs...)
}

// parseScalar returns a decoded JSON string, number or boolean as text. Any other value is an error, which mentions the
// given name.
func parseScalar(name string, v any) (string, error) {
	switch v.(type) {
	case map[string]any, []any, nil:
		return "", badRequestf("%s must be a string, a number or a boolean", name)
	}
	return fmt.Sprint(v), nil
}

// parseObject returns a decoded JSON object as a map, and treats null as an empty object. Any other value is an error,
// which mentions the given name.
func parseObject(name string, v any) (map[string]any, error) {
	section, ok := v.(map[string]any)
	if !ok && v != nil {
		return nil, badRequestf("%s must be a JSON object", name)
	}
	return section, nil
}
