package adopt

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/message"
	"matriarch/internal/util/pgxutil"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// Adopt prepares an existing PostgreSQL server to be managed by Matriarch. It creates Matriarch's roles, and adds
// pg_hba.conf lines for them if the server is running. It changes nothing else in the database. It fails if a role with
// one of these names exists and was not created by Matriarch. After an error the server admits the same clients as
// before. The call can be repeated.
func (ad *Adopter) Adopt(ctx context.Context, a Adoption) (err error) {
	defer errutil.WrapResult(&err, "could not adopt data directory %s", ad.Host.DataDir)
	if !a.Running {
		return ad.adoptStopped(ctx, a)
	}
	if err := ad.CreateRoles(ctx, a); err != nil {
		return err
	}
	return ad.AdmitAgent(ctx, a)
}

func (ad *Adopter) adoptStopped(ctx context.Context, a Adoption) error {
	if err := ad.CheckReservedNames(ctx, a, nil); err != nil {
		return err
	}
	sql, err := ad.buildRoleSQL(func(rows [][2]string) string {
		var values []string
		for _, r := range rows {
			values = append(values, fmt.Sprintf("(%s, %s)", pgformat.QuoteLiteral(r[0]), pgformat.QuoteLiteral(r[1])))
		}
		return "INSERT INTO pg_temp.verifiers VALUES " + strings.Join(values, ", ") + ";\n"
	})
	if err != nil {
		return err
	}
	if _, err := settings.RunSingleUserIn(ctx, ad.Host, a.ConfigFile, host.MaintenanceDB,
		sql); err != nil {
		return fmt.Errorf("creating Matriarch's roles in single-user mode failed: %w", err)
	}
	a.HBAFile = "" // The first start already uses the generated file.
	return errors.Join(ad.saveRecord(a), ad.copyIdentFile(a), ad.Host.RemoveFile(ad.Host.DataPath(promotionMarker)))
}

// buildRoleSQL returns a transaction that creates Matriarch's roles. Each statement is one line, as single-user mode
// requires. loadVerifiers returns the SQL that inserts (role, SCRAM verifier) rows into the temporary table
// pg_temp.verifiers.
func (ad *Adopter) buildRoleSQL(loadVerifiers func(rows [][2]string) string) (string, error) {
	var roles strings.Builder
	var verifiers [][2]string
	for _, role := range ad.Host.ListRoles(ad.Sessions.Passwords()) {
		roles.WriteString(role.EnsureSQL() + ";\n")
		if role.Password == "" {
			continue
		}
		verifier, err := host.NewVerifier(role.Password)
		if err != nil {
			return "", err
		}
		verifiers = append(verifiers, [2]string{role.Name, verifier})
	}
	return "BEGIN;\n" + host.VerifierTableSQL + ";\n" + loadVerifiers(verifiers) + roles.String() +
		host.StoreVerifiersSQL + ";\nCOMMIT;\n", nil
}

// CreateRoles creates Matriarch's roles on a running primary, and changes no file. The call can be repeated.
func (ad *Adopter) CreateRoles(ctx context.Context, a Adoption) error {
	if err := ad.CheckReservedNames(ctx, a, nil); err != nil {
		return err
	}
	sql, err := ad.buildRoleSQL(func(rows [][2]string) string {
		var lines strings.Builder
		for _, r := range rows {
			lines.WriteString(host.CopyTextEscaper.Replace(r[0]) + "\t" + r[1] + "\n")
		}
		return "COPY pg_temp.verifiers FROM STDIN;\n" + lines.String() + "\\.\n"
	})
	if err != nil {
		return err
	}
	if !a.timelineIsCurrent { // Matriarch reads the timeline from pg_control, which a checkpoint updates.
		sql += "CHECKPOINT;\n"
	}
	if _, err := ad.Psql(ctx, a, ad.Host.SessionSettings("psql"), sql); err != nil {
		return fmt.Errorf("creating Matriarch's roles failed: %w", err)
	}
	return nil
}

// AdmitAgent lets Matriarch's superuser log in to a running server, without a restart. The server must have the roles
// that CreateRoles creates, so a standby must have replayed them. The call can be repeated.
func (ad *Adopter) AdmitAgent(ctx context.Context, a Adoption) error {
	if err := ad.saveRecord(a); err != nil {
		return err
	}
	if err := ad.admitSuperuser(ctx, a); err != nil {
		return errors.Join(err, ad.undoAdoption())
	}
	return ad.copyIdentFile(a)
}

const admitTimeout = 5 * time.Second

// admitSuperuser adds Matriarch's lines to the server's own pg_hba.conf, and waits until the superuser can log in.
func (ad *Adopter) admitSuperuser(ctx context.Context, a Adoption) error {
	ctx, cancel := context.WithTimeout(ctx, admitTimeout)
	defer cancel()
	pid, ok := ad.Host.Postmaster.Running()
	if !ok {
		return message.Errorf("PostgreSQL stopped during the adoption:" +
			"\nHINT: run the command again to adopt the stopped server")
	}
	if err := ad.Files.WriteAgentRules(a.HBAFile); err != nil {
		return err
	}
	if err := ad.Host.Postmaster.SendSIGHUP(pid); err != nil {
		return fmt.Errorf("reloading pg_hba.conf on the running server failed: %w", err)
	}
	var err error
	_ = poll.Until(ctx, 20*time.Millisecond, func() (bool, error) { // The last login's error says more than a timeout.
		var c *pgx.Conn
		c, err = ad.Sessions.ConnectTo(ctx, host.Upstream{Host: a.SocketDir, Port: a.Port})
		pgxutil.Close(c)
		return err == nil, nil
	})
	return errutil.Wrap(err, "login as %s failed although an access rule for that role was added to %s",
		ad.Host.Superuser, a.HBAFile)
}

func (ad *Adopter) saveRecord(a Adoption) error {
	rec := host.AdoptionRecord{HBAFile: a.HBAFile, IdentFile: a.IdentFile, RulesDigest: settings.DigestRules(a.HBA)}
	if a.ConfigFile != ad.Host.DataPath("postgresql.conf") {
		rec.ConfigFile = a.ConfigFile
	}
	return ad.Host.WriteAdoptionRecord(rec)
}

// undoAdoption reverts an adoption that has failed.
func (ad *Adopter) undoAdoption() error {
	return errors.Join(settings.RemoveMemberRules(ad.Host), ad.Host.Postmaster.SignalReload(),
		host.RemoveRunFile(host.AdoptionRecordFile(ad.Host.Config)))
}

// copyIdentFile copies the server's pg_ident.conf into the data directory if the file is stored elsewhere, so that base
// backups carry it to the standbys.
func (ad *Adopter) copyIdentFile(a Adoption) error {
	to := ad.Host.DataPath("pg_ident.conf")
	if a.IdentFile == "" || a.IdentFile == to || ad.Host.Exists(to) {
		return nil
	}
	b, err := ad.Host.ReadConfFile(a.IdentFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = ad.Host.ReplaceFile(to, b)
	}
	return errutil.Wrap(err, "could not copy pg_ident.conf for the other nodes")
}
