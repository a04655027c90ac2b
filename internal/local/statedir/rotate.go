package statedir

import (
	"errors"
	"fmt"

	"matriarch/internal/util/message"
	"matriarch/transport/pki"
)

// NextCA returns the fingerprint of the CA that a rotation in progress will make the signing CA, or "" if there is
// none.
func (d Dir) NextCA() (string, error) {
	next, err := readFingerprint(d.NextCAFile())
	return next, ignoreMissing(err)
}

// OldCA returns the fingerprint of the CA that a rotation has replaced but that is still trusted, or "" if there is
// none.
func (d Dir) OldCA() (string, error) {
	old, err := readFingerprint(d.OldCAFile())
	if err != nil {
		return "", ignoreMissing(err)
	}
	signing, err := d.CAFingerprint()
	if err != nil || signing == old { // AdvanceCA was interrupted before it changed the signing CA.
		return "", err
	}
	return old, nil
}

func readFingerprint(path string) (string, error) {
	b, err := readFile(path)
	if err != nil {
		return "", fmt.Errorf("could not read CA certificate: %w", err)
	}
	return pki.Fingerprint(b)
}

// StageCA saves the next CA of a CA rotation, so that the node trusts it in addition to the current signing CA. Only
// the first certificate in cert is stored. Repeating the call does nothing, even if the next CA has become the signing
// CA in the meantime.
//
// StageCA refuses a CA with the same key as the signing CA. After a crash, the node compares these keys to find out
// whether the next CA has already become the signing CA.
func (d Dir) StageCA(cert, key []byte) error {
	ca, err := pki.LoadCA(cert, key)
	if err != nil {
		return err
	}
	want := ca.Fingerprint()
	signing, err := d.CAFingerprint()
	if err != nil {
		return err
	}
	next, err := d.NextCA()
	switch {
	case err != nil:
		return err
	case signing == want || next == want:
		return nil
	case next != "":
		return message.Errorf("another CA rotation, to %s, is in progress on this node:"+
			"\nHINT: finish it with 'matriarch ca rotate', or, if no node uses certificates of that CA yet, cancel "+
			"it with 'matriarch ca rotate --abandon'", next)
	}
	if old, err := d.OldCA(); err != nil {
		return err
	} else if old != "" {
		return message.Errorf("the last CA rotation is not finished on this node, which still trusts the old CA %s:"+
			"\nHINT: finish it with 'matriarch ca rotate'", old)
	}
	signingKey, err := readFile(d.CAKeyFile())
	if err != nil {
		return fmt.Errorf("could not save the new CA: %w", err)
	}
	if _, err := pki.LoadCA(cert, signingKey); err == nil {
		return fmt.Errorf("the new CA %s has the same key as the current CA: a rotation needs a new key", want)
	}
	// The certificate marks the CA as staged, so it is written last.
	if err := writeFile(d.NextCAKeyFile(), key); err != nil {
		return fmt.Errorf("could not save the new CA: %w", err)
	}
	return wrap("could not save the new CA", writeFile(d.NextCAFile(), ca.CertPEM()))
}

// AdvanceCA makes the next CA of a rotation the signing CA. It returns an error unless that CA has the given
// fingerprint. The previous signing CA stays trusted. Repeating the call does nothing.
func (d Dir) AdvanceCA(fingerprint string) error {
	if err := d.finishAdvance(); err != nil {
		return err
	}
	signing, err := d.CAFingerprint()
	if err != nil || signing == fingerprint {
		return err
	}
	next, err := d.NextCA()
	if err != nil {
		return err
	}
	if next != fingerprint {
		return message.Errorf("this node does not trust the CA %s yet:\nHINT: run 'matriarch ca rotate' again",
			fingerprint)
	}
	for _, f := range [][2]string{
		{d.CAKeyFile(), d.OldCAKeyFile()}, {d.CAFile(), d.OldCAFile()}, {d.NextCAKeyFile(), d.CAKeyFile()},
	} {
		if err := copyFile(f[0], f[1]); err != nil {
			return fmt.Errorf("could not switch to the new CA: %w", err)
		}
	}
	return d.finishAdvance()
}

// finishAdvance completes a change of the signing CA, including a change that a crash interrupted. A change counts as
// committed once the CA's key file contains the next CA's key. If the file does not, finishAdvance does nothing.
func (d Dir) finishAdvance() error {
	if _, err := loadCA(d.NextCAFile(), d.CAKeyFile()); err != nil {
		return nil //nolint:nilerr // no staged CA, or the present one still has its key: there is nothing to finish
	}
	if err := copyFile(d.NextCAFile(), d.CAFile()); err != nil {
		return fmt.Errorf("could not switch to the new CA: %w", err)
	}
	return wrap("could not switch to the new CA", d.removeNextCA())
}

// DropOldCA ends a CA rotation by deleting every CA except the signing CA. It returns an error unless the signing CA
// has the given fingerprint.
func (d Dir) DropOldCA(fingerprint string) error {
	ca, err := d.CA()
	if err != nil {
		return err
	}
	if ca.Fingerprint() != fingerprint {
		return message.Errorf("this node does not sign certificates with the CA %s yet:"+
			"\nHINT: run 'matriarch ca rotate' again", fingerprint)
	}
	// If the node joined during the rotation, the file holds several CAs.
	if err := writeFile(d.CAFile(), ca.CertPEM()); err != nil {
		return fmt.Errorf("could not remove the old CA: %w", err)
	}
	return wrap("could not remove the old CA", d.removeOldCA())
}

// ForgetCA cancels a CA rotation on this node by deleting the next CA, if that CA has the given fingerprint. It returns
// an error if the CA has already become the signing CA.
func (d Dir) ForgetCA(fingerprint string) error {
	if err := d.finishAdvance(); err != nil {
		return err
	}
	next, err := d.NextCA()
	if err != nil {
		return err
	}
	if signing, err := d.CAFingerprint(); err != nil {
		return err
	} else if signing == fingerprint {
		return message.Errorf("cannot abandon the rotation: this node already signs certificates with the CA %s;"+
			"\nHINT: continue with 'matriarch ca rotate'", fingerprint)
	}
	if next != fingerprint {
		return nil
	}
	return wrap("could not remove the new CA", d.removeNextCA())
}

// removeNextCA deletes the files of the next CA of a rotation. It removes the certificate before the key. In the
// opposite order, a crash could leave the node trusting a CA with which it cannot sign.
func (d Dir) removeNextCA() error { return remove(d.NextCAFile(), d.NextCAKeyFile()) }

// removeOldCA deletes the files of the CA that a rotation has replaced. It removes the certificate last, because after
// a crash the existence of that file shows that the rotation is unfinished.
func (d Dir) removeOldCA() error { return remove(d.OldCAKeyFile(), d.OldCAFile()) }

// Rotation holds the additional CAs of a CA rotation in progress: the next CA and the replaced CA. Each has a
// certificate and a key in PEM, or is empty.
type Rotation struct {
	NextCert, NextKey, OldCert, OldKey []byte
}

// Rotation reads the next CA and the replaced CA of a rotation in progress. It omits a certificate without its key,
// because such a CA is being deleted.
func (d Dir) Rotation() (r Rotation, err error) {
	r.NextCert, r.NextKey, err = readPair(d.NextCAFile(), d.NextCAKeyFile())
	if ignoreMissing(err) == nil {
		r.OldCert, r.OldKey, err = readPair(d.OldCAFile(), d.OldCAKeyFile())
	}
	return r, wrap("could not read the state of the CA rotation", ignoreMissing(err))
}

// SaveRotation replaces this node's next CA and replaced CA by those in r, which come from another node.
func (d Dir) SaveRotation(r Rotation) error {
	if err := errors.Join(d.removeNextCA(), d.removeOldCA()); err != nil {
		return fmt.Errorf("could not save the state of the CA rotation: %w", err)
	}
	return wrap("could not save the state of the CA rotation", writePEMFiles([]pemFile{
		{d.NextCAKeyFile(), r.NextKey},
		{d.NextCAFile(), r.NextCert},
		{d.OldCAKeyFile(), r.OldKey},
		{d.OldCAFile(), r.OldCert},
	}))
}
