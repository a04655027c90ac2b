package takeover

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/takeover/patroni"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/settings"
)

// transfer describes how one host's Patroni gets what operators have changed under Matriarch.
type transfer struct {
	local, dynamic patroni.Config

	patch      patroni.Patch       // for the dynamic configuration
	parameters map[string]*string  // the changed parameters in patch; nil stands for a removal
	rules      map[string][]string // the new lines of the changed files pg_hba and pg_ident
	lost       []string            // names the changes that Patroni does not get
	// locksOutStandbys means that the rules no longer admit Patroni's replication role, which Matriarch does not use.
	locksOutStandbys bool
	// blocksSlotSync means that the rules do not let that role synchronize the group's failover slots.
	blocksSlotSync bool
}

func (r stepRunner) readParameters() fsm.Parameters {
	return r.state.ParametersOf(r.env.Self.NodeID, r.state.RevisionOf(r.env.Self.NodeID))
}

func newTransfer(local, dynamic patroni.Config) transfer {
	return transfer{
		local: local, dynamic: dynamic,
		patch: patroni.Patch{}, parameters: map[string]*string{}, rules: map[string][]string{},
	}
}

// planTransfer compares the present configuration with the one that the agent began with. It does not depend on how
// much of the result has been applied.
func (r stepRunner) planTransfer() transfer {
	t := newTransfer(r.host.Client.Config, r.host.Record.Adopted.Dynamic)
	before, now := r.host.Record.Adopted.Parameters, r.readParameters()
	own := r.state.Cluster.Parameters.Scopes[fsm.NodeScope(r.env.Self.NodeID)]
	changed := fsm.ChangedParameters(fsm.Parameters{Values: before.Values}, fsm.Parameters{Values: now.Values})
	for _, name := range changed {
		_, isOwn := own.Values[name]
		_, isOnTrial := now.OnTrial[name]
		t.addParameter(name, now.Values, isOwn || isOnTrial)
	}
	if t.parameters["archive_command"] != nil && now.Values["archive_mode"] == "" { // Matriarch implies the mode.
		t.addParameter("archive_mode", map[string]string{"archive_mode": "on"}, false)
	}
	if len(now.HBA) == 0 {
		now.HBA = []string{fsm.DefaultLine}
	}
	t.addRules("pg_hba", before.HBA, now.HBA, len(own.HBA) > 0)
	role := r.host.Effective["postgresql.authentication.replication.username"]
	t.locksOutStandbys = t.rules["pg_hba"] != nil && admitsRole(before.HBA, role, "replication") &&
		!admitsRole(now.HBA, role, "replication")
	t.addRules("pg_ident", before.Ident, now.Ident, len(own.Ident) > 0)
	t.addNodeFile(r.env.Config.PostgreSQL)
	t.addSettings(r.state, r.state.Groups[r.env.Group()])
	t.addSlots(r.host.Record.Adopted.Slots, r.state.Groups[r.env.Group()].Slots)
	// Patroni leaves failover slots to PostgreSQL. Copies that no longer advance would retain all WAL.
	if r.state.Groups[r.env.Group()].HasFailoverSlots() {
		for _, name := range []string{"sync_replication_slots", "hot_standby_feedback"} {
			t.addParameter(name, map[string]string{name: "on"}, false)
		}
		t.blocksSlotSync = !admitsRole(now.HBA, role, host.MaintenanceDB, "all")
	}
	return t
}

// findParameter returns the key of Patroni's configuration that sets a parameter, or "".
func findParameter(c patroni.Config, name string) string {
	for key, value := range c {
		if found, isParameter := cutParameterName(key); isParameter && found == name && value != "" {
			return key
		}
	}
	return ""
}

// dynamicOnlyParameters are the parameters that Patroni ignores in its file.
var dynamicOnlyParameters = strings.Fields(`max_connections max_locks_per_transaction max_prepared_transactions
	max_replication_slots max_wal_senders max_worker_processes track_commit_timestamp wal_keep_size wal_level`)

// addParameter transfers one changed parameter. The dynamic configuration applies to the whole group, so it cannot hold
// a value that only this node has. Patroni's file overrides it.
func (t *transfer) addParameter(name string, values map[string]string, isOwn bool) {
	text, isSet := values[name]
	key, localKey := findParameter(t.dynamic, name), findParameter(t.local, name)
	if slices.Contains(dynamicOnlyParameters, name) {
		localKey = ""
	}
	section, isHidden := "postgresql.parameters.", localKey != ""
	if name == "restore_command" { // This section of the file replaces the whole dynamic one.
		section, isHidden = "postgresql.recovery_conf.", len(t.local.Section("postgresql.recovery_conf")) > 0
	}
	path := strings.SplitN(cmp.Or(key, section+name), ".", 3)
	number, _ := strconv.Atoi(text)
	switch {
	case localKey != "" && t.local[localKey] == text:
	case isHidden || isOwn || !isSet && key == "":
		t.lost = append(t.lost, "parameter "+name)
	case !isSet:
		t.patch.Set(nil, path...)
		t.parameters[name] = nil
	case strconv.Itoa(number) == text: // Patroni 3 computes with the value of max_connections.
		t.patch.Set(number, path...)
		t.parameters[name] = &text
	default:
		t.patch.Set(text, path...)
		t.parameters[name] = &text
	}
}

// admitsRole reports whether one of the lines of pg_hba.conf admits a role over TCP to one of the databases.
func admitsRole(lines []string, role string, databases ...string) bool {
	return slices.ContainsFunc(lines, func(text string) bool {
		line := fsm.ParseAuthLine(text)
		has := func(column int, words ...string) bool {
			return len(line) > column &&
				slices.ContainsFunc(line[column], func(t fsm.AuthToken) bool { return slices.Contains(words, t.Text) })
		}
		return !has(0, "local") && has(1, databases...) && has(2, role, "all") && !has(line.MethodColumn(), "reject")
	})
}

// addRules transfers the lines of pg_hba.conf or pg_ident.conf, if they have changed. Patroni overwrites the file if
// its configuration has the key.
func (t *transfer) addRules(key string, before, now []string, isOwn bool) {
	local, isInStore := t.local["postgresql."+key], t.dynamic["postgresql."+key] != ""
	usesDefaults := key == "pg_hba" && slices.ContainsFunc(now, fsm.IsDefaultLine)
	switch {
	case slices.Equal(before, now) || local != "" && haveSameRules(strings.Split(local, "\n"), now):
	case local != "" || usesDefaults || isOwn && isInStore:
		t.lost = append(t.lost, key+".conf")
	default:
		t.rules[key] = now
		if isInStore {
			t.patch.Set(now, "postgresql", key)
		}
	}
}

// addNodeFile names the parameters and access rules in the node's configuration file, which override the cluster's.
func (t *transfer) addNodeFile(file config.PostgreSQL) {
	for _, name := range slices.Sorted(maps.Keys(file.Parameters)) {
		t.lost = append(t.lost, "parameter "+name+" in Matriarch's file")
	}
	if len(file.HBA) > 0 {
		t.lost = append(t.lost, "postgresql.hba in Matriarch's file")
	}
}

// addSettings transfers the settings that operators have changed, as far as Patroni has them.
func (t *transfer) addSettings(s *fsm.State, g fsm.Group) {
	cluster := s.Cluster.Settings
	var mode any = g.Mode != fsm.Off
	if g.Mode == fsm.Quorum && strings.EqualFold(t.dynamic["synchronous_mode"], "quorum") {
		mode = "quorum" // Only a Patroni that had this value gets it, because Patroni 3 reads it as false.
	}
	equivalents := map[string]struct {
		key   string
		value any
	}{
		fsm.GroupKey(g.ID, "mode"):                    {"synchronous_mode", mode},
		fsm.GroupKey(g.ID, "strict"):                  {"synchronous_mode_strict", g.Strict},
		fsm.GroupKey(g.ID, "synchronous_node_count"):  {"synchronous_node_count", g.SyncCount},
		fsm.GroupKey(g.ID, "maximum_lag_on_syncnode"): {"maximum_lag_on_syncnode", cmp.Or(g.SyncLag, -1)},
		fsm.GroupKey(g.ID, "failsafe"):                {"failsafe_mode", g.Failsafe},
		"maximum_lag":                                 {"maximum_lag_on_failover", cluster.MaximumLag},
		"restart_wait":                                {"primary_start_timeout", int(cluster.RestartWait.Seconds())},
	}
	for _, key := range slices.Sorted(maps.Keys(s.Authors)) {
		name := strings.TrimPrefix(key, fsm.GroupKey(g.ID, ""))
		hasOwnWarning := name == "databases" || strings.HasPrefix(name, "backup")
		if e, exists := equivalents[key]; exists {
			t.patch.Set(e.value, e.key)
		} else if !strings.Contains(name, "/") && !hasOwnWarning {
			t.lost = append(t.lost, "setting "+name)
		}
	}
}

// usesSlots reports whether a Patroni with this dynamic configuration manages any slots.
func usesSlots(dynamic patroni.Config) bool {
	return dynamic["postgresql.use_slots"] == "" || dynamic.IsTrue("postgresql.use_slots")
}

// addSlots transfers the permanent slots that operators have added or dropped. Patroni drops a slot that it does not
// know.
func (t *transfer) addSlots(before, now []fsm.Slot) {
	for _, slot := range before {
		if !slices.ContainsFunc(now, func(s fsm.Slot) bool { return s.Name == slot.Name && !s.Dropped }) {
			t.patch.Set(nil, "slots", slot.Name)
		}
	}
	for _, slot := range now {
		keys := patroni.Patch{"type": slot.Type} // Patroni ignores the database of a physical slot.
		if slot.Type == fsm.Logical {
			keys["database"], keys["plugin"] = slot.Database, slot.Plugin
		}
		if !slot.Dropped && !slices.ContainsFunc(before, func(s fsm.Slot) bool {
			return s.Name == slot.Name && s.Database == slot.Database && s.Plugin == slot.Plugin
		}) {
			t.patch.Set(keys, "slots", slot.Name)
			if !usesSlots(t.dynamic) {
				t.lost = append(t.lost, "slot "+slot.Name+" until you turn on its postgresql.use_slots")
			}
		}
	}
}

// transferChanges edits the store before any Patroni of the group starts, so that no former value applies meanwhile.
// The later steps follow the new dynamic configuration.
func (r stepRunner) transferChanges(ctx context.Context) (err error) {
	patch := r.planTransfer().patch
	if !r.isManaged() || len(patch) == 0 {
		return nil
	}
	r.host.Record.Dynamic, err = r.host.Record.Service.EditStore(ctx, r.host.Account, patch)
	if err != nil {
		return err
	}
	return r.enterPhase(Managed)
}

// writeRules writes the changed access rules to the files that the server reads under Patroni. The former lines remain
// as comments.
func (r stepRunner) writeRules(t transfer) error {
	for key, path := range map[string]string{"pg_hba": r.host.Record.HBAFile, "pg_ident": r.host.Record.IdentFile} {
		lines, hasChanged := t.rules[key]
		if !hasChanged {
			continue
		}
		_, err := r.pg.Host.EditFile(path, func(old []byte) []byte {
			former := strings.ReplaceAll(string(settings.WithManagedBlock(old, nil)), "\n", "\n# ")
			return fmt.Appendf(nil, "# Written by 'matriarch takeover undo'.\n%s\n\n# The former content was:\n# %s\n",
				strings.Join(lines, "\n"), former)
		})
		if err != nil {
			return err
		}
	}
	return nil
}
