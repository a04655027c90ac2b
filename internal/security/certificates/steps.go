package certificates

import (
	"context"
	"errors"
	"regexp"

	"matriarch/internal/local/statedir"
	"matriarch/internal/util/message"
)

// describeCertificates returns a report on this node's certificates. It renews them first if the request asks for that.
func (m *Manager) describeCertificates(ctx context.Context, r InspectRequest) (Report, error) {
	if !r.Renew {
		return m.Keeper.Show()
	}
	before, _ := m.Keeper.Show() // The renewal may repair an unreadable certificate.
	err := m.Keeper.Renew(ctx)
	m.Env.Mux.Recheck() // An arbiter may have stopped trusting a CA.
	if err != nil {
		return Report{}, err
	}
	report, err := m.Keeper.Show()
	if report.Expires.After(before.Expires) {
		report.FormerExpiry = before.Expires
	}
	return report, err
}

// runRotationStep performs the requested step of a CA or password rotation on this node, and returns the state of its
// certificates and passwords.
func (m *Manager) runRotationStep(ctx context.Context, r KeysRequest) (a KeysAnswer, err error) {
	switch r.Do {
	case KeysShow:
	case KeysTrust:
		err = m.Keeper.TrustNextCA(ctx, r.Cert, r.Key)
	case KeysSign:
		err = m.Keeper.ActivateNextCA(ctx, r.CA)
	case KeysDrop:
		err = m.Keeper.DropOldCA(ctx, r.CA)
		m.Env.Mux.Recheck()
	case KeysForget:
		err = m.Keeper.AbandonNextCA(ctx, r.CA)
		m.Env.Mux.Recheck()
	case KeysExport:
		if r.CA == "" {
			a.Secrets = map[string]string{}
			a.Secrets[statedir.Superuser], a.Secrets[statedir.Replication], err = m.stagedPasswords()
		} else {
			a.Cert, a.Key, err = m.Keeper.ExportCA(r.CA)
		}
	case KeysStage:
		err = m.stagePasswords(r.Secrets)
	case KeysSet:
		err = m.setPasswords(ctx)
	case KeysCommit:
		err = m.commitPasswords()
	default:
		err = message.Errorf("this version of matriarch does not support the key operation %q:"+
			"\nHINT: upgrade this node", r.Do)
	}
	if err != nil {
		return KeysAnswer{}, err
	}
	a.Report, err = m.Keeper.Show()
	if err != nil {
		return KeysAnswer{}, err
	}
	staged, err := m.Env.Dir.StagedSecret(statedir.Superuser)
	a.Staged = staged != ""
	return a, err
}

// validPassword matches the passwords that can be stored and read back. Any other staged password would make every
// later rotation fail.
var validPassword = regexp.MustCompile(`^[!-~]{1,256}$`)

// stagePasswords is the first step of a password rotation. It stores the new passwords next to the current ones. From
// then on, this node tries both the current and the new password when it connects to PostgreSQL.
func (m *Manager) stagePasswords(secrets map[string]string) error {
	super, repl := secrets[statedir.Superuser], secrets[statedir.Replication]
	if !validPassword.MatchString(super) || !validPassword.MatchString(repl) || len(secrets) != 2 {
		return errors.New(
			"exactly two passwords are required (superuser and replication), each of 1 to 256 visible ASCII characters")
	}
	if err := m.Env.Dir.StageSecrets(secrets); err != nil {
		return err
	}
	m.pg.Sessions.StagePasswords(super)
	return nil
}

// setPasswords is the second step of a password rotation. On this primary, it gives the PostgreSQL roles the new
// passwords that the first step has stored. The standbys replay the change.
func (m *Manager) setPasswords(ctx context.Context) error {
	super, repl, err := m.stagedPasswords()
	if err != nil {
		return err
	}
	return m.pg.Roles.SetPasswords(ctx, super, repl)
}

// commitPasswords is the last step of a password rotation, which runs after every primary has changed its roles'
// passwords. It replaces this node's current passwords with the new ones that the first step has stored. It is
// idempotent.
func (m *Manager) commitPasswords() error {
	super, repl, err := m.stagedPasswords()
	if err != nil {
		return err
	}
	if err := m.Env.Dir.CommitSecrets(statedir.Superuser, statedir.Replication); err != nil {
		return err
	}
	m.pg.Sessions.UsePasswords(super, repl)
	m.onPasswordChange() // The digests of the settings that this node announces are keyed with the password.
	return nil
}

// stagedPasswords returns the new superuser and replication passwords of a password rotation in progress. If the
// rotation has already finished on this node, it returns the current passwords.
func (m *Manager) stagedPasswords() (super, repl string, err error) {
	for name, into := range map[string]*string{statedir.Superuser: &super, statedir.Replication: &repl} {
		*into, err = m.Env.Dir.StagedSecret(name)
		if err == nil && *into == "" {
			*into, err = m.Env.Dir.Secret(name)
		}
		if err != nil {
			return "", "", err
		}
	}
	return super, repl, nil
}
