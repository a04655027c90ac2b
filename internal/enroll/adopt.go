package enroll

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/util/redact"
	"matriarch/pgmanager"
	"matriarch/pgmanager/adopt"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport"
)

// withAdopter calls do with an Adopter that cannot log in as Matriarch, because its passwords are not the cluster's.
func withAdopter(h Host, cfg config.Config, do func(*adopt.Adopter) error) error {
	pgcfg, err := serverconfig.WithPasswords(cfg.Complete(), statedir.NewPassword(), statedir.NewPassword())
	if err != nil {
		return err
	}
	m, err := openInstance(h, pgcfg)
	if err != nil {
		return err
	}
	defer m.Close()
	m.Adopter.AllowsStandby = true
	return do(m.Adopter)
}

// inspectServer examines the server that --adopt takes over, and reads its Citus metadata. If the server does not load
// Citus, inspectServer disables Citus in cfg.
func inspectServer(
	ctx context.Context, h Host, cfg *config.Config,
) (a adopt.Adoption, topology citus.Topology, err error) {
	err = withAdopter(h, *cfg, func(ad *adopt.Adopter) (err error) {
		a, err = ad.Inspect(ctx)
		if err != nil || cfg.Citus.Enabled && !a.LoadsCitus() {
			return err
		}
		if cfg.Citus.Enabled {
			topology, err = readCitusMetadata(ctx, ad, a)
		}
		if err == nil {
			err = ad.CheckReservedNames(ctx, a, slices.Collect(maps.Keys(topology)))
		}
		if err != nil {
			return fmt.Errorf("could not adopt %s: %w", ad.Host.DataDir, err)
		}
		return nil
	})
	if err == nil && cfg.Citus.Enabled && !a.LoadsCitus() {
		cfg.Citus.Enabled = false
		return inspectServer(ctx, h, cfg) // The minimums of some parameters depend on Citus.
	}
	return a, topology, err
}

// inspectAdoptedData inspects the existing PostgreSQL server that --adopt takes over, and copies the settings that
// belong to this host into cfg. A primary may be running or stopped. isJoin is true for join, and false for bootstrap.
func inspectAdoptedData(
	ctx context.Context, h Host, cfg *config.Config, opts Options, isJoin bool,
) (data initialData, err error) {
	cfg.PostgreSQL.Superuser = pgformat.AdoptedSuperuser
	a, topology, err := inspectServer(ctx, h, cfg)
	if err == nil {
		err = adoptHostSettings(cfg, a)
	}
	switch {
	case err != nil:
		return data, err
	case a.IsStandby && !opts.Promote && isJoin:
		return inspectStandby(ctx, h, cfg, a, topology)
	case a.IsStandby && !opts.Promote:
		return data, message.Errorf("the server is a standby:" +
			"\nHINT: adopt its primary first, and then run 'matriarch join --adopt' here; to move away from that " +
			"primary, add --promote")
	case a.IsPromoting && !opts.Promote:
		command := "bootstrap"
		if isJoin {
			command = "join"
		}
		return data, message.Errorf("the promotion of this server was interrupted:"+
			"\nHINT: run 'matriarch %s --adopt --promote' again, with the same options", command)
	case opts.Promote && !a.IsStandby && !a.IsPromoting:
		return data, message.Errorf("the server is not a standby:\nHINT: omit --promote")
	case opts.Promote:
		for _, name := range pgformat.AgentAppliedSettings { // Two clusters must not share an archive.
			delete(a.Parameters, name)
		}
	}
	data = initialData{
		topology: topology, origin: fsm.Origin{Awaited: topology.Workers()}, databases: topology.Databases(),
		parameters: fsm.Parameters{Values: a.Parameters, HBA: a.HBA, Ident: a.Ident},
	}
	if err := errlist.Join(adoptGroup(cfg, topology, opts.Group, isJoin), data.parameters.Validate()); err != nil {
		return data, fmt.Errorf("could not adopt %s: %w", cfg.Complete().PostgreSQL.DataDir, err)
	}
	data.notes = listAdoptionNotes(ctx, *cfg, a, !isJoin && !opts.Promote && len(data.origin.Awaited) > 0)
	warnings := listAdoptionWarnings(a, data.parameters)
	if risk := pgformat.DescribeUnverifiedLinks(a.Parameters); risk != "" && cfg.Citus.Enabled && !isJoin {
		warnings = append(warnings, risk)
	}
	if opts.Promote {
		var more []string
		more, data.promote, err = planPromotion(ctx, h, *cfg, a, opts.AcceptsDataLoss)
		if err != nil {
			return data, err
		}
		topology.MarkDetached()
		warnings, a.Running = append(more, warnings...), false
	}
	data.notes = append(data.notes, warnings...)
	if len(warnings) > 0 && h.EndDryRun == nil {
		if err := h.Confirm("After the adoption, " + strings.Join(warnings, ";\n") + "."); err != nil {
			return data, fmt.Errorf("%w: %s", err, strings.Join(warnings, "; "))
		}
	}
	data.install = func(m *pgmanager.Instance, _ transport.JoinResponse) error {
		err := m.Adopter.Adopt(ctx, a)
		if err == nil {
			h.note(data.notes...)
		}
		return err
	}
	return data, nil
}

// adoptHostSettings copies the socket directory and the certificate of an adopted server into cfg.
func adoptHostSettings(cfg *config.Config, a adopt.Adoption) error {
	cfg.PostgreSQL.SocketDir = a.SocketDir
	certs := &cfg.Certificates
	certs.CAFile = cmp.Or(certs.CAFile, a.TLS.CAFile)
	certs.CRLFile = cmp.Or(certs.CRLFile, a.TLS.CRLFile)
	if certs.CertFile == "" {
		certs.CertFile, certs.KeyFile = a.TLS.CertFile, a.TLS.KeyFile
	}
	if err := cfg.Validate(); err != nil {
		return fmt.Errorf("the adopted server's settings are not valid in a Matriarch configuration file: %w", err)
	}
	return nil
}

// listAdoptionWarnings returns the consequences of an adoption that the operator must confirm.
func listAdoptionWarnings(a adopt.Adoption, kept fsm.Parameters) (warnings []string) {
	for _, name := range slices.Sorted(maps.Keys(a.Refusals)) {
		warnings = append(warnings, fmt.Sprintf("%s will not be kept (%s)", name, a.Refusals[name]))
	}
	if names := ListPossibleSecrets(kept); len(names) > 0 {
		warnings = append(warnings, "operators and arbiters will be able to read what looks like a password in "+
			strings.Join(names, ", "))
	}
	return warnings
}

// ListPossibleSecrets returns the names of the parameters whose values may contain a secret, followed by "pg_hba.conf"
// if one of its lines does.
func ListPossibleSecrets(p fsm.Parameters) (names []string) {
	redactor := redact.New(nil)
	hasSecret := func(text string) bool { return redactor.Clean(text) != text }
	for _, name := range slices.Sorted(maps.Keys(p.Values)) {
		// Only the name of an application's parameter can indicate a secret; password_encryption has none.
		if value := p.Values[name]; hasSecret(value) || strings.Contains(name, ".") && hasSecret(name+"="+value) {
			names = append(names, name)
		}
	}
	if slices.ContainsFunc(p.HBA, hasSecret) {
		names = append(names, "pg_hba.conf")
	}
	return names
}

// listAdoptionNotes returns what the operator must know about the adoption of a server.
func listAdoptionNotes(ctx context.Context, cfg config.Config, a adopt.Adoption, hasWorkers bool) []string {
	var notes []string
	for _, change := range a.Changes {
		notes = append(notes, change.String())
	}
	if len(a.Dropped) > 0 {
		notes = append(notes, "these parameters stay in this host's files, and do not go into the cluster state: "+
			strings.Join(a.Dropped, ", "))
	}
	notes = slices.Concat(notes, a.Notes, describeSlots(cfg, a.Slots))
	command := "matriarch config set"
	if cfg.Citus.Enabled {
		command += fmt.Sprintf(" --group %d", cfg.Node.Group)
	}
	notes = append(notes, fmt.Sprintf("the server's parameters and pg_hba.conf lines go into the cluster state, which "+
		"operators and arbiters can read: change them with '%s'", command))
	if a.TLS.CertFile != "" {
		notes = append(notes, "the server keeps its TLS certificate: if clients verify it, give each other host a "+
			"certificate with 'matriarch join --cert-file FILE --key-file FILE'")
	}
	notes = append(notes, listHostNotes(a)...)
	if hasWorkers {
		notes = append(notes, "set citus.recover_2pc_interval = -1 on the workers before you start matriarch: "+
			"otherwise Citus may roll back part of a distributed transaction while an adopted server starts")
	}
	withRules := cfg
	withRules.PostgreSQL.HBA = a.HBA
	if exposure := serverconfig.FindOwnExposure(ctx, withRules); exposure.Code != "" {
		notes = append(notes, exposure.String())
	}
	return append(notes, pgformat.WarnOfWeakHBALines(a.HBA)...)
}

// listHostNotes returns what the operator must do on the host of an adopted primary or standby.
func listHostNotes(a adopt.Adoption) []string {
	if !strings.HasPrefix(a.ConfigFile, "/etc/") {
		return nil
	}
	note := "Matriarch must edit postgresql.conf, but its systemd unit cannot write to /etc: before you start it, " +
		"run 'systemctl edit matriarch', and add the lines [Service] and ReadWritePaths=-" + filepath.Dir(a.ConfigFile)
	return []string{note}
}

// describeSlots returns a note for each replication slot of an adopted server. No slot becomes permanent by itself,
// because the slot of a former standby would then retain WAL on every member.
func describeSlots(cfg config.Config, slots []fsm.Slot) (notes []string) {
	for _, slot := range slots {
		isReserved := (fsm.Slot{Name: slot.Name, Type: fsm.Physical}).Check() != nil
		if isReserved || slot.Type == fsm.Logical {
			continue
		}
		args := slot.Name
		if cfg.Node.Group != 0 {
			args += " --group " + strconv.Itoa(cfg.Node.Group)
		}
		notes = append(notes, fmt.Sprintf("replication slot %s would not survive a switchover, unless it is "+
			"logical: once the node runs, keep it with 'matriarch slots add %s', or remove it with 'matriarch slots "+
			"drop %[2]s'", slot.Name, args))
	}
	return notes
}

func readCitusMetadata(ctx context.Context, ad *adopt.Adopter, a adopt.Adoption) (all citus.Topology, err error) {
	b, err := ad.QueryCitus(ctx, a, citus.LayoutSQL)
	if err == nil {
		err = json.Unmarshal(b, &all)
	}
	if err == nil && len(all.Workers()) > 0 {
		err = a.CheckCitusNodeConninfo()
	}
	return all, err
}

// adoptGroup sets cfg.Node.Group to the group number in the Citus metadata of the existing server that --adopt takes
// over. It returns an error if the server's role is not the expected one: a worker if isWorker is true, and otherwise
// the coordinator. It also returns an error if wantGroup is not nil and names a different group.
func adoptGroup(cfg *config.Config, topology citus.Topology, wantGroup *fsm.GroupID, isWorker bool) error {
	g, err := topology.Group()
	hasNoWorkers := len(topology.Workers()) == 0
	switch {
	case err != nil:
		return err
	case hasNoWorkers && isWorker:
		return message.Errorf("the server has no Citus metadata that identifies it as a worker:" +
			"\nHINT: if it is a worker, run SELECT start_metadata_sync_to_all_nodes() on its coordinator; otherwise " +
			"use 'matriarch bootstrap --adopt'")
	case hasNoWorkers:
		return nil
	case g == 0 && isWorker:
		return message.Errorf("the server is a coordinator:\nHINT: use 'matriarch bootstrap --adopt' instead")
	case g != 0 && !isWorker:
		return message.Errorf("the server is a worker, group %d:"+
			"\nHINT: run 'matriarch bootstrap --adopt' on its coordinator, then 'matriarch join --adopt' here", g)
	case wantGroup != nil && *wantGroup != g:
		return message.Errorf("the server belongs to group %d, not group %d:\nHINT: check --data-dir, or omit --group",
			g, *wantGroup)
	}
	cfg.Node.Group = int(g)
	return nil
}
