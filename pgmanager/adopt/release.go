package adopt

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// Standalone describes how to run a server after Matriarch has released it from its management.
type Standalone struct {
	Standby    bool     `json:"standby"` // it starts as a standby, and must be promoted to accept writes
	User       string   `json:"user"`    // the OS account that it runs as
	Start      []string `json:"start"`   // the command line that starts it
	ConfigFile string   `json:"config_file"`
	HBAFile    string   `json:"hba_file"`
}

// standaloneHBA is the name of the pg_hba.conf file that Release writes into the data directory. The name differs so
// that the user's own pg_hba.conf is not overwritten.
const standaloneHBA = "pg_hba.plain.conf"

// Release reconfigures a stopped server to run without Matriarch. The server keeps its settings, access rules and
// certificate, but no longer waits for synchronous standbys. On a primary, Release drops the replication slots of the
// group's members, which would retain WAL forever. The call can be repeated.
func (ad *Adopter) Release(ctx context.Context) (_ Standalone, err error) {
	defer errutil.WrapResult(&err, "could not prepare data directory %s to run without Matriarch", ad.Host.DataDir)
	p := Standalone{
		Standby: ad.Host.HasStandbySignal(), User: ad.Host.Account.Name,
		Start:      []string{ad.Host.Tools().Path("pg_ctl"), "-D", ad.Host.DataDir, "-l", ad.Host.ServerLogFile},
		ConfigFile: ad.Host.ConfigFile(), HBAFile: ad.Host.DataPath(standaloneHBA),
	}
	if len(ad.Host.ConfigFileArgs()) > 0 {
		p.Start = append(p.Start, "-o", "-c config_file="+ad.Host.ConfigFile())
	}
	p.Start = append(p.Start, "start")
	if err := ad.Host.CheckDataDir(); err != nil {
		return p, err
	}
	l, err := ad.State.Read()
	if err != nil {
		return p, err
	}
	if l.IsBroken() {
		return p, fmt.Errorf("%w (%s): the data directory cannot be started", host.ErrUnfinished, l.Unfinished.Kind)
	}
	if err := ad.Host.Postmaster.RequireStopped(); err != nil {
		return p, err
	}
	managed, err := host.ReadRunFile(ad.Host.ManagedFile())
	if err != nil {
		return p, err
	}
	// A standby has this slot too, and cannot run in single-user mode.
	if err := ad.Host.RemoveAll(ad.Host.DataPath("pg_replslot", pgformat.RetentionSlot)); err != nil {
		return p, err
	}
	if !p.Standby {
		sql := fmt.Sprintf("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_type = "+
			"'physical' AND starts_with(slot_name, %s);\n",
			pgformat.QuoteLiteral(pgformat.SlotPrefix))
		if err := ad.Files.RunSingleUser(ctx, sql); err != nil {
			return p, fmt.Errorf("dropping the standbys' replication slots failed: %w", err)
		}
	}
	if !p.Standby && ad.Host.Citus {
		if err := ad.ReturnCitus(ctx, Adoption{ConfigFile: ad.Host.ConfigFile()}); err != nil {
			return p, err
		}
	}
	more, err := ad.copyCertificate()
	if err != nil {
		return p, err
	}
	if err := errors.Join(settings.RemoveMemberRules(ad.Host),
		ad.Host.ReplaceFile(p.HBAFile, ad.standaloneRules())); err != nil {
		return p, err
	}
	more = append(more, ad.standaloneArchiveSettings()...)
	more = append(more, pgformat.Setting{Name: "hba_file", Value: p.HBAFile},
		pgformat.Setting{Name: "synchronous_standby_names"}) // An adopted server's own file may name standbys.
	_, err = ad.Host.EditFile(ad.Host.ConfigFile(), func(b []byte) []byte {
		text, _ := pgformat.WithoutManaged(b, ad.restoreReplayDelays(managed), more...)
		return text
	})
	if err != nil {
		return p, err
	}
	a, err := host.ReadAdoptionRecord(ad.Host.Config)
	if err != nil {
		return p, err
	}
	a.HBAFile, a.RulesDigest = p.HBAFile, "" // The server may be adopted again while it runs.
	return p, ad.Host.WriteAdoptionRecord(a)
}

// restoreReplayDelays returns the managed file with the operator's values in place of pgformat.UndelayedReplay, which
// would cancel queries if the server became a standby.
func (ad *Adopter) restoreReplayDelays(managed []byte) (out []byte) {
	own := ad.Files.Effective(settings.Desired{}).Parameters
	for _, s := range pgformat.ParseFile(managed) {
		if _, isOverridden := pgformat.UndelayedReplay[s.Name]; isOverridden {
			s.Value = own[s.Name]
			if s.Value == "" {
				continue
			}
		}
		out = fmt.Appendf(out, "%s = %s\n", s.Name, pgformat.QuoteSetting(s.Value))
	}
	return out
}

// standaloneArchiveSettings returns the settings that make PostgreSQL run the operator's archive_command and
// restore_command directly. On a managed server the agent runs these commands.
func (ad *Adopter) standaloneArchiveSettings() (out []pgformat.Setting) {
	push, get := ad.Files.UserArchiveCommands()
	if push != "" {
		out = append(out, pgformat.Setting{Name: "archive_mode", Value: "on"},
			pgformat.Setting{Name: "archive_command", Value: push})
	}
	if get != "" {
		out = append(out, pgformat.Setting{Name: "restore_command", Value: get})
	}
	return out
}

// standaloneRules returns the pg_hba.conf content for a released server, without the lines for other cluster members.
func (ad *Adopter) standaloneRules() []byte {
	rules := pgformat.RenderHBA(pgformat.HBA{
		Phase: pgformat.Open, Superuser: ad.Host.Superuser, ReplicationUser: ad.Host.ReplicationUser,
		Lines:           ad.Files.ConfiguredRules(),
		ClosedByDefault: ad.Files.ClusterParameters().ClosedByDefault, NoTLS: ad.Host.RunsWithoutTLS(),
	})
	_, rules, _ = bytes.Cut(rules, []byte("\n"))   // Drop the comment that names Matriarch.
	if ad.Host.Account.Name == ad.Host.Superuser { // The owner of the data logs in without a password, as before.
		rules = append([]byte("local all "+pgformat.QuoteIdent(ad.Host.Superuser)+" peer\n"), rules...)
	}
	return rules
}

// copyCertificate copies the server's certificate and key into the data directory, because clients may require TLS. It
// returns the settings that refer to the copies.
func (ad *Adopter) copyCertificate() ([]pgformat.Setting, error) {
	if !ad.Host.TLS {
		return nil, nil
	}
	out := []pgformat.Setting{{Name: "ssl", Value: "on"}}
	pair := ad.Host.TLSFilePaths().Server
	for _, f := range []struct{ setting, from, name string }{
		{"ssl_cert_file", pair.Cert, "server.plain.crt"}, {"ssl_key_file", pair.Key, "server.plain.key"},
	} {
		b, err := ad.Host.ReadConfFile(f.from)
		if err != nil {
			return nil, fmt.Errorf("copying the server certificate failed: %w", err)
		}
		to := ad.Host.DataPath(f.name)
		if err := ad.Host.ReplaceFile(to, b); err != nil {
			return nil, err
		}
		out = append(out, pgformat.Setting{Name: f.setting, Value: to})
	}
	return out, nil
}
