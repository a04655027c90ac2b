package credentials

import (
	"context"
	"errors"
	"fmt"
	"regexp"

	"matriarch/internal/admin"
	"matriarch/internal/certificates"
	"matriarch/internal/identity"
)

// describeCertificates answers admin.Certificates.
func (n *Manager) describeCertificates(ctx context.Context, r admin.CertificatesRequest) (certificates.Report, error) {
	if r.Renew {
		err := n.Keeper.Renew(ctx)
		n.Mux.Recheck() // An arbiter may have stopped trusting a CA.
		if err != nil {
			return certificates.Report{}, err
		}
	}
	return n.Keeper.Show()
}

// runRotationStep answers admin.Keys.
func (n *Manager) runRotationStep(ctx context.Context, r admin.KeysRequest) (a admin.KeysAnswer, err error) {
	switch r.Do {
	case admin.KeysShow:
	case admin.KeysTrust:
		err = n.Keeper.Trust(ctx, r.Cert, r.Key)
	case admin.KeysSign:
		err = n.Keeper.Sign(ctx, r.CA)
	case admin.KeysDrop:
		err = n.Keeper.Drop(ctx, r.CA)
		n.Mux.Recheck()
	case admin.KeysForget:
		err = n.Keeper.Forget(ctx, r.CA)
		n.Mux.Recheck()
	case admin.KeysHand:
		if r.CA == "" {
			a.Secrets = map[string]string{}
			a.Secrets[identity.Superuser], a.Secrets[identity.Replication], err = n.stagedPasswords()
		} else {
			a.Cert, a.Key, err = n.Keeper.Hand(r.CA)
		}
	case admin.KeysStage:
		err = n.stagePasswords(r.Secrets)
	case admin.KeysSet:
		err = n.setPasswords(ctx)
	case admin.KeysCommit:
		err = n.commitPasswords()
	default:
		err = fmt.Errorf("this version does not know how to %q keys: upgrade it", r.Do)
	}
	if err != nil {
		return admin.KeysAnswer{}, err
	}
	n.Log.Info("keys", "asked", r.Do)
	if a.Report, err = n.Keeper.Show(); err != nil {
		return admin.KeysAnswer{}, err
	}
	staged, err := n.Dir.StagedSecret(identity.Superuser)
	a.Staged = staged != ""
	return a, err
}

// validPassword matches the passwords that can be stored and read back. Any other staged password would make every
// later rotation fail.
var validPassword = regexp.MustCompile(`^[!-~]{1,256}$`)

// stagePasswords is the first step of a change: from now on this node may be met by either.
func (n *Manager) stagePasswords(secrets map[string]string) error {
	super, repl := secrets[identity.Superuser], secrets[identity.Replication]
	if !validPassword.MatchString(super) || !validPassword.MatchString(repl) || len(secrets) != 2 {
		return errors.New("exactly two passwords are needed, each of 1 to 256 visible ASCII characters")
	}
	if err := n.Dir.StageSecrets(secrets); err != nil {
		return err
	}
	n.pg.Sessions.StagePasswords(super)
	return nil
}

// setPasswords is the second: this primary's roles get them. Standbys learn it by replay.
func (n *Manager) setPasswords(ctx context.Context) error {
	super, repl, err := n.stagedPasswords()
	if err != nil {
		return err
	}
	return n.pg.Roles.SetPasswords(ctx, super, repl)
}

// commitPasswords is the last, once every primary has them. Repeated it does nothing.
func (n *Manager) commitPasswords() error {
	super, repl, err := n.stagedPasswords()
	if err != nil {
		return err
	}
	if err := n.Dir.CommitSecrets(identity.Superuser, identity.Replication); err != nil {
		return err
	}
	n.pg.Sessions.UsePasswords(super, repl)
	n.onPasswordChange() // The password is the key of the digests in Node.Settings.
	return nil
}

// stagedPasswords falls back on the ones in force, where they were put in force already.
func (n *Manager) stagedPasswords() (super, repl string, err error) {
	for name, into := range map[string]*string{identity.Superuser: &super, identity.Replication: &repl} {
		if *into, err = n.Dir.StagedSecret(name); err == nil && *into == "" {
			*into, err = n.Dir.Secret(name)
		}
		if err != nil {
			return "", "", err
		}
	}
	return super, repl, nil
}
