package identity

import (
	"errors"
	"fmt"
	"io/fs"

	"matriarch/transport/pki"
)

// NextCA is the fingerprint of the CA that will take over; "" when there is none.
func (d Dir) NextCA() (string, error) { return fingerprintOf(d.NextCAFile()) }

// OldCA is the fingerprint of the CA that was replaced and is still trusted; "" when there is none.
func (d Dir) OldCA() (string, error) {
	old, err := fingerprintOf(d.OldCAFile())
	if err != nil || old == "" {
		return "", err
	}
	signing, err := d.CAFingerprint()
	if err != nil || signing == old { // an AdvanceCA was cut off before it changed anything
		return "", err
	}
	return old, nil
}

func fingerprintOf(path string) (string, error) {
	b, err := readFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("read CA certificate: %w", err)
	}
	return pki.Fingerprint(b)
}

// StageCA has a CA trusted beside the one that signs. Repeated it does nothing, also when that CA signs by now.
// StageCA stores only the first certificate in cert. It refuses a CA that has the signing key, because finishAdvance
// would take that CA for one that signs already.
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
		return fmt.Errorf("another rotation of the CA is under way here, to %s: finish that one with 'matriarch ca rotate', or if no node shows its certificates yet, forget it with 'matriarch ca rotate --abandon'",
			next)
	}
	if old, err := d.OldCA(); err != nil {
		return err
	} else if old != "" {
		return fmt.Errorf("the last rotation of the CA is not finished here, %s is still trusted: finish it with 'matriarch ca rotate'",
			old)
	}
	signingKey, err := readFile(d.CAKeyFile())
	if err != nil {
		return fmt.Errorf("stage CA: %w", err)
	}
	if _, err := pki.LoadCA(cert, signingKey); err == nil {
		return fmt.Errorf("the CA %s has the key of the present CA: a rotation needs a new key", want)
	}
	// The certificate marks the CA as staged, so it is written last.
	if err := writeFile(d.NextCAKeyFile(), key); err != nil {
		return fmt.Errorf("stage CA: %w", err)
	}
	return wrap("stage CA", writeFile(d.NextCAFile(), ca.CertPEM()))
}

// AdvanceCA makes the staged CA the one that signs; the present one stays trusted. Repeated it does nothing.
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
		return fmt.Errorf("the CA %s is not trusted here yet: run 'matriarch ca rotate' again", fingerprint)
	}
	for _, f := range [][2]string{{d.CAKeyFile(), d.OldCAKeyFile()}, {d.CAFile(), d.OldCAFile()}, {d.NextCAKeyFile(), d.CAKeyFile()}} {
		if err := copyFile(f[0], f[1]); err != nil {
			return fmt.Errorf("change the CA: %w", err)
		}
	}
	return d.finishAdvance()
}

// finishAdvance completes an interrupted AdvanceCA. Replacing the CA's key is the commit point.
func (d Dir) finishAdvance() error {
	if _, err := loadCA(d.NextCAFile(), d.CAKeyFile()); err != nil {
		return nil //nolint:nilerr // no staged CA, or the present one still has its key: there is nothing to finish
	}
	if err := copyFile(d.NextCAFile(), d.CAFile()); err != nil {
		return fmt.Errorf("change the CA: %w", err)
	}
	return wrap("change the CA", d.removeNextCA())
}

// DropOldCA ends the trust in every CA but the one that signs, which has to be this one.
func (d Dir) DropOldCA(fingerprint string) error {
	ca, err := d.CA()
	if err != nil {
		return err
	}
	if ca.Fingerprint() != fingerprint {
		return fmt.Errorf("the CA %s does not sign here yet: run 'matriarch ca rotate' again", fingerprint)
	}
	// A join during the rotation has left a bundle of CAs in the file.
	if err := writeFile(d.CAFile(), ca.CertPEM()); err != nil {
		return fmt.Errorf("drop the old CA: %w", err)
	}
	return wrap("drop the old CA", d.removeOldCA())
}

// ForgetCA ends the trust in a staged CA, if it is this one. One that signs already is not forgotten.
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
		return fmt.Errorf("the CA %s signs here already: go on with 'matriarch ca rotate'", fingerprint)
	}
	if next != fingerprint {
		return nil
	}
	return wrap("forget the staged CA", d.removeNextCA())
}

// removeNextCA removes the certificate first, because without its key it would be trusted and could never sign.
// removeOldCA removes the key first, because the certificate shows that an interrupted rotation must be resumed.
func (d Dir) removeNextCA() error { return remove(d.NextCAFile(), d.NextCAKeyFile()) }
func (d Dir) removeOldCA() error  { return remove(d.OldCAKeyFile(), d.OldCAFile()) }

// Rotation is the CA that will take over and the one that was replaced, where a replacement is under way, each with its
// key.
type Rotation struct {
	NextCert, NextKey, OldCert, OldKey []byte
}

// Rotation reads this node's state of a CA rotation. A certificate without its key is being removed, and is left out.
func (d Dir) Rotation() (r Rotation, err error) {
	r.NextCert, r.NextKey, err = readPair(d.NextCAFile(), d.NextCAKeyFile())
	if ignoreMissing(err) == nil {
		r.OldCert, r.OldKey, err = readPair(d.OldCAFile(), d.OldCAKeyFile())
	}
	return r, wrap("read the rotation of the CA", ignoreMissing(err))
}

// SaveRotation replaces this node's state of a CA rotation by that of another node.
func (d Dir) SaveRotation(r Rotation) error {
	if err := errors.Join(d.removeNextCA(), d.removeOldCA()); err != nil {
		return fmt.Errorf("save the rotation of the CA: %w", err)
	}
	return wrap("save the rotation of the CA", writePEMFiles([]pemFile{
		{d.NextCAKeyFile(), r.NextKey},
		{d.NextCAFile(), r.NextCert},
		{d.OldCAKeyFile(), r.OldKey},
		{d.OldCAFile(), r.OldCert},
	}))
}
