package takeover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/takeover/patroni"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/internal/view"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// startPatroni gives the running server and the HTTP port back to Patroni.
func (r stepRunner) startPatroni(ctx context.Context) error {
	h := r.host
	mustStart := h.Status == nil && r.state.Cluster.Takeover.UndoneFrom != fsm.TakeoverPrepared
	_, isRunning := r.pg.Host.Postmaster.Running()
	if mustStart && !isRunning && r.isPrimaryToReturn() {
		return message.Errorf("PostgreSQL is not running, and Patroni must find the primary running:" +
			"\nHINT: start it with pg_ctl")
	}
	if err := r.stopAgent(ctx); err != nil {
		return err
	}
	if mustStart && r.record.Load().Phase == Released && r.state.Cluster.Takeover.Stage == fsm.TakeoverUndone {
		// The agent of a host that was lost may have started the server with a pg_hba.conf that admits no client.
		if err := r.stopServer(ctx); err != nil {
			return err
		}
		var cancel func()
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), stepTimeout) // The stop may have taken long.
		defer cancel()
	} else if mustStart && isRunning && h.Record.Role.IsPrimary {
		if err := r.pinSync(ctx); err != nil {
			return err
		}
	}
	if mustStart && h.Record.WasManaged && h.Record.Phase != Returned {
		if err := r.restoreConfiguration(ctx); err != nil {
			return err
		}
	}
	if err := errors.Join(settings.RemoveMemberRules(r.pg.Host),
		host.RemoveRunFile(MarkerFile(r.env.Config.StateDir))); err != nil {
		return err
	}
	if mustStart {
		if err := r.launchPatroni(ctx); err != nil {
			return err
		}
	}
	h.Record.Role.Postmaster = 0 // Patroni answers the health checks now.
	return r.enterPhase(Returned)
}

// isPrimaryToReturn reports whether this server is a primary that Matriarch has yet to give back.
func (r stepRunner) isPrimaryToReturn() bool {
	g := r.state.Groups[r.env.Group()]
	return r.state.Cluster.Takeover.Stage == fsm.TakeoverUndoing && g.HasHadLease() &&
		g.PrimaryForPatroni() == r.env.Self.NodeID
}

// promoteServer promotes the successor of a lost primary. Its commits wait for a standby from the start.
func (r stepRunner) promoteServer(ctx context.Context) error {
	if r.state.Groups[r.env.Group()].UndoSuccessor != r.env.Self.NodeID {
		return errors.New("the server is not the successor of a lost primary")
	}
	if err := r.stopAgent(ctx); err != nil {
		return err
	}
	r.host.Record.Role.IsPrimary = true
	if err := r.pinSync(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), checkpointTimeout)
	defer cancel()
	// Without the checkpoint, pg_rewind would not notice the new timeline.
	isPromoted, err := r.host.RunSQL(ctx, fmt.Sprintf(
		"SELECT NOT pg_is_in_recovery() OR pg_reload_conf() AND pg_promote(true, %.0f);\nCHECKPOINT;\n",
		checkpointTimeout.Seconds()))
	if err == nil && isPromoted != "t" {
		return message.Errorf("the server is still in recovery:\nHINT: see PostgreSQL's log")
	}
	return err
}

// pinSync records that synchronous_standby_names is pinned, and then pins it.
func (r stepRunner) pinSync(ctx context.Context) error {
	r.host.Record.IsSyncPinned = true
	if err := r.enterPhase(r.record.Load().Phase); err != nil {
		return err
	}
	_, err := r.host.RunSQL(ctx, r.buildSlotAndPinSQL())
	return err
}

// stopAgent ends all jobs that manage the server. Fencing is suspended first, or the sentinel would stop a primary
// whose lease is no longer renewed. That is safe, because the state machine grants no lease during an undo.
func (r stepRunner) stopAgent(ctx context.Context) error {
	if !r.isManaged() {
		return nil
	}
	g, self := r.state.Groups[r.env.Group()], r.env.Self.NodeID
	pid, _ := r.pg.Host.Postmaster.Running()
	if g.HasHadLease() {
		err := poll.Until(ctx, poll.Interval, func() (bool, error) { return r.Sentinel.Status().FencingSuspended, nil })
		if err != nil {
			return fmt.Errorf("the agent has not entered maintenance mode: %w", err)
		}
	}
	role := view.StandbyRole(r.state, r.state.Nodes[self])
	r.host.Record.Role = Role{
		Postmaster: pid, IsPrimary: g.PrimaryForPatroni() == self, IsSynchronous: role == view.RoleSyncStandby,
		IsInQuorum: role == view.RoleQuorumStandby,
	}
	if err := r.enterPhase(Released); err != nil {
		return err
	}
	r.env.Management.End()
	return nil
}

// pendingDefaultsSQL returns a line of postgresql.conf for each parameter whose default a restart would replace.
// PostgreSQL keeps asking for that restart if the parameter merely disappears from the files.
const pendingDefaultsSQL = `SELECT format('%s = %L', name, setting) FROM pg_settings
	WHERE pending_restart AND source = 'default';
`

// restoreConfiguration makes the server use Patroni's postgresql.conf again, without interrupting replication.
func (r stepRunner) restoreConfiguration(ctx context.Context) error {
	server, record := r.pg.Host, r.host.Record
	if err := r.Sentinel.SuspendFencing(ctx); err != nil { // A group without a lease is not in maintenance mode.
		return err
	}
	changes := r.planTransfer()
	if _, isRunning := server.Postmaster.Running(); isRunning && server.HasStandbySignal() {
		for _, name := range []string{"primary_conninfo", "primary_slot_name"} {
			value, err := r.host.RunSQL(ctx, "SHOW "+name+";\n")
			if err != nil {
				return err
			}
			changes.parameters[name] = &value
		}
	} else if !server.Exists(server.ManagedFile()) {
		return nil // The agent was still waiting for its first lease, and has configured nothing.
	}
	defaults, _ := r.host.RunSQL(ctx, pendingDefaultsSQL) // A stopped server has no pending restart.
	_, err := server.EditFile(record.ConfFile, func([]byte) []byte {
		return restoreConf(append([]byte(defaults+"\n"), record.Conf...), changes.parameters)
	})
	if err = errors.Join(err, r.writeRules(changes), r.writeAutoConf(ctx, changes)); err != nil {
		return err
	}
	archiveCommand, _ := r.pg.Settings.UserArchiveCommands()
	parameters := r.host.Effective.Section("postgresql.parameters")
	if parameters.IsTrue("archive_mode") || parameters["archive_mode"] == "always" {
		archiveCommand = cmp.Or(parameters["archive_command"], archiveCommand)
	}
	untilRestart := "archive_command = " + pgformat.QuoteSetting(archiveOnlyOnPrimary(archiveCommand)) + "\n"
	err = server.WriteRunFile(server.ManagedFile(), []byte(untilRestart), host.PostgresReadable)
	return errors.Join(err, server.Postmaster.SignalReload())
}

// buildSlotAndPinSQL returns the statements that let standbys return to Patroni's names without stalling or weakening
// commits. A starting Patroni empties synchronous_standby_names for a while, so ALTER SYSTEM pins a value that has both
// names of each standby.
func (r stepRunner) buildSlotAndPinSQL() string {
	if !r.state.Groups[r.env.Group()].HasHadLease() { // The standbys never left Patroni's names.
		return `SELECT format('ALTER SYSTEM SET %s = %L', name, setting) FROM pg_settings
			WHERE name = 'synchronous_standby_names' AND setting <> '' \gexec` + "\n"
	}
	var sql strings.Builder
	var patroniNames, matriarchNames []string
	for _, n := range r.state.Members(r.env.Group()) {
		if n.ID == r.env.Self.NodeID || r.members[n.ID] == "" {
			continue
		}
		if usesSlots(r.host.Dynamic) {
			fmt.Fprintf(&sql, "SELECT pg_create_physical_replication_slot(%s, true) WHERE NOT EXISTS (SELECT FROM "+
				"pg_replication_slots WHERE slot_name = %[1]s);\n",
				pgformat.QuoteLiteral(patroni.SlotName(r.members[n.ID])))
		}
		if MayBeSynchronous(n) {
			patroniNames = append(patroniNames, r.members[n.ID])
			matriarchNames = append(matriarchNames, pgformat.AppName(n, r.state.Groups[n.Group].Epoch))
		}
	}
	if policy := r.host.Policy.NewGroup(); policy.Mode != fsm.Off && len(matriarchNames) > 0 {
		names := pgformat.FirstSyncNames(min(policy.RequiredStandbys(), len(matriarchNames)),
			append(patroniNames, matriarchNames...))
		fmt.Fprintf(&sql, "ALTER SYSTEM SET synchronous_standby_names = %s;\n", pgformat.QuoteLiteral(names))
	} else if policy.IsStrict() {
		sql.WriteString("ALTER SYSTEM SET synchronous_standby_names = '*';\n")
	}
	return sql.String()
}

// roleSettings are the parameters that belong to a server's role, which may have changed since the takeover.
var roleSettings = []string{"synchronous_standby_names", "primary_conninfo", "primary_slot_name"}

// writeAutoConf puts the lines back that Matriarch has removed from postgresql.auto.conf.
func (r stepRunner) writeAutoConf(ctx context.Context, t transfer) error {
	server, _ := r.host.ReadServer(ctx) // A server that has stopped no longer has Matriarch's archive_mode.
	archivesOnStandby := r.host.Record.Adopted.Parameters.Values["archive_mode"] == "always"
	_, err := r.pg.Host.EditFile(r.pg.Host.DataPath(host.AutoConfName), func(conf []byte) []byte {
		for _, s := range listRemovedSettings(r.host.Record.AutoConf, conf, t.parameters) {
			if s.Name == "archive_command" && s.Value != "" && server.UsesStateDir && !archivesOnStandby {
				s.Value = archiveOnlyOnPrimary(s.Value) // With the former archive_mode, this changes nothing.
			}
			conf = fmt.Appendf(conf, "%s = %s\n", s.Name, pgformat.QuoteSetting(s.Value))
		}
		return conf
	})
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// listRemovedSettings returns the settings of a saved postgresql.auto.conf that Matriarch removes, and that are missing
// from the present file. It omits the parameters that operators have changed since, and the roleSettings.
func listRemovedSettings(saved, present []byte, changes map[string]*string) []pgformat.Setting {
	_, managed := pgformat.StripManaged(saved)
	return slices.DeleteFunc(pgformat.ParseFile(saved), func(s pgformat.Setting) bool {
		_, hasChanged := changes[s.Name]
		isRemoved := slices.Contains(managed, s.Name) || pgformat.UndelayedReplay[s.Name] != ""
		return !isRemoved || hasChanged || slices.Contains(roleSettings, s.Name) ||
			slices.ContainsFunc(pgformat.ParseFile(present), func(p pgformat.Setting) bool { return p.Name == s.Name })
	})
}

// restoreConf returns Patroni's saved postgresql.conf with the given changes, in which nil stands for a removal. It
// omits the saved settings that belonged to the server's role at that time.
func restoreConf(saved []byte, changes map[string]*string) (conf []byte) {
	kept := slices.DeleteFunc(pgformat.ParseFile(saved), func(s pgformat.Setting) bool {
		_, hasChanged := changes[s.Name]
		return hasChanged || slices.Contains(roleSettings, s.Name)
	})
	for _, name := range slices.Sorted(maps.Keys(changes)) {
		if value := changes[name]; value != nil {
			kept = append(kept, pgformat.Setting{Name: name, Value: *value})
		}
	}
	conf = []byte("# Restored by 'matriarch takeover undo'. Patroni will overwrite this file.\n")
	for _, s := range kept {
		conf = fmt.Appendf(conf, "%s = %s\n", s.Name, pgformat.QuoteSetting(s.Value))
	}
	return conf
}

// archiveOnlyOnPrimary returns an archive_command for a server that Matriarch started, for the time until Patroni
// restarts it. Such a server has archive_mode=always, so it needs a command even if the argument is empty.
func archiveOnlyOnPrimary(archiveCommand string) string {
	if archiveCommand == "" {
		return "true"
	}
	const guard = "test -f standby.signal && exit 0; "
	return guard + strings.TrimPrefix(archiveCommand, guard)
}

// launchPatroni starts Patroni, and gives up the HTTP port as late as possible. If that was too late, Patroni exits,
// and is started once more. If Patroni does not come up, the node answers health checks again.
func (r stepRunner) launchPatroni(ctx context.Context) (err error) {
	service, as := r.host.Record.Service, r.host.Account
	logFile := filepath.Join(r.env.Config.StateDir, "patroni.log")
	for range 2 {
		err = service.Launch(ctx, as, logFile)
		if err != nil {
			break
		}
		r.Port.Unbind()
		_ = poll.Until(ctx, poll.Interval, func() (bool, error) {
			_, err = r.host.Client.FetchStatus(ctx)
			return err == nil || !service.IsRunning(as), nil
		})
		if err == nil || service.IsRunning(as) {
			return err
		}
	}
	if service.Unit != "" {
		logFile = "'journalctl -u " + service.Unit + "'"
	}
	return errors.Join(fmt.Errorf("%w: see %s", err, logFile), r.Port.Bind())
}

// resetSyncKey makes Patroni delete its outdated /sync key. It does nothing once synchronous_standby_names is unpinned,
// because an earlier attempt has reset the key.
func (r stepRunner) resetSyncKey(ctx context.Context) error {
	if !r.host.Record.IsSyncPinned || r.host.Policy.NewGroup().Mode == fsm.Off {
		return nil
	}
	return r.host.Client.ResetSyncKey(ctx)
}

// unpinSync removes the pinned synchronous_standby_names as soon as Patroni has written its own value. Without a
// synchronous standby, Patroni writes '*' in strict mode, and otherwise nothing.
func (r stepRunner) unpinSync(ctx context.Context) error {
	if err := r.host.Client.RestoreSynchronousMode(ctx); err != nil {
		return err
	}
	lacksPatroniValueSQL := fmt.Sprintf(`SELECT bool_and(sourcefile LIKE '%%/postgresql.auto.conf')
		FROM pg_file_settings,
		(SELECT count(*) > 0 AS has_standby FROM pg_stat_replication WHERE sync_state <> 'async') s
		WHERE name = 'synchronous_standby_names' AND setting <> '' AND NOT pg_is_in_recovery()
		AND CASE WHEN has_standby THEN setting <> '*' ELSE %t END;`+"\n", r.host.Policy.NewGroup().IsStrict())
	err := poll.Until(ctx, 3*poll.Interval, func() (bool, error) {
		isWaiting, err := r.host.RunSQL(ctx, lacksPatroniValueSQL)
		return isWaiting != "t", err
	})
	if err != nil {
		return fmt.Errorf("synchronous_standby_names is still missing from Patroni's postgresql.conf: %w", err)
	}
	_, err = r.host.RunSQL(ctx, "ALTER SYSTEM RESET synchronous_standby_names;\nSELECT pg_reload_conf();\n")
	if err != nil {
		return err
	}
	r.host.Record.IsSyncPinned = false
	return r.enterPhase(r.host.Record.Phase)
}

// removeSecondaries deletes the standbys' rows from this primary's pg_dist_node. A Patroni that does not know these
// rows could not record a failover, because Citus refuses two rows with the same address.
func (r stepRunner) removeSecondaries(ctx context.Context) error {
	return r.host.Adopter.RemoveSecondaries(ctx, r.host.LocateServer(), r.state.Servers())
}

func (r stepRunner) resumePatroni(ctx context.Context) error {
	return r.host.Client.SetPauseState(ctx, patroni.Resumed)
}

// returnCitus gives the extension citus to Patroni's superuser, before Matriarch's roles lose their access.
func (r stepRunner) returnCitus(ctx context.Context) error {
	return r.host.Adopter.ReturnCitus(ctx, r.host.LocateServer())
}

// removeAccess drops Matriarch's slots, reassigns its objects and disables its roles. The roles are not dropped,
// because they may have privileges in any database.
func (r stepRunner) removeAccess(ctx context.Context) error {
	if r.host.Record.WasManaged {
		isOwn := "starts_with(slot_name, " + pgformat.QuoteLiteral(pgformat.SlotPrefix) + ")"
		if err := r.dropSlots(ctx, isOwn); err != nil {
			return err
		}
	}
	if err := r.host.Adopter.ReturnObjects(ctx, r.host.LocateServer()); err != nil {
		return err
	}
	_, err := r.host.RunSQL(ctx,
		`SELECT format('ALTER ROLE %I NOLOGIN NOSUPERUSER NOREPLICATION PASSWORD NULL', rolname)
		FROM pg_roles WHERE NOT pg_is_in_recovery() AND `+pgformat.IsOwnRoleSQL+` \gexec`+"\n")
	r.pg.Sessions.Close()
	return err
}
