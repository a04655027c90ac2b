package statedir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/test/harness/transporttest"
	"matriarch/transport/pki"
)

// newRotatingDir returns a state directory after the first step of a CA rotation, and the fingerprints of its signing
// CA and its next CA.
func newRotatingDir(t *testing.T) (d Dir, first, next string) {
	t.Helper()
	d, _ = newFilledDir(t)
	ca, err := pki.NewCA(cluster, time.Now())
	require.NoError(t, err)
	key, err := ca.KeyPEM()
	require.NoError(t, err)
	first, err = d.CAFingerprint()
	require.NoError(t, err)
	require.NoError(t, d.StageCA(ca.CertPEM(), key))
	return d, first, ca.Fingerprint()
}

func (d Dir) trustedFingerprints(t *testing.T) (all []string) {
	t.Helper()
	bundle, err := d.TrustedCAs()
	require.NoError(t, err)
	all, err = transporttest.Fingerprints(bundle)
	require.NoError(t, err)
	slices.Sort(all)
	return slices.Compact(all)
}

func checkRemoved(t *testing.T, paths ...string) {
	t.Helper()
	for _, path := range paths {
		if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s is still there (%v)", path, err)
		}
	}
}

// TestPowerCutInRotation interrupts the change of the signing CA after each of its writes. It checks that the node
// still has a signing CA, trusts both CAs, and can resume the rotation. The rotation can also be abandoned, unless the
// next CA has already become the signing CA.
func TestPowerCutInRotation(t *testing.T) {
	copies := [][2]func(Dir) string{
		{Dir.CAKeyFile, Dir.OldCAKeyFile},
		{Dir.CAFile, Dir.OldCAFile},
		{Dir.NextCAKeyFile, Dir.CAKeyFile},
		{Dir.NextCAFile, Dir.CAFile},
	}
	const signs = 3 // After this many file copies, the next CA is the signing CA.
	for cut := range len(copies) + 1 {
		prepare := func(t *testing.T) (Dir, string, string) {
			t.Helper()
			d, first, next := newRotatingDir(t)
			for _, f := range copies[:cut] {
				require.NoError(t, copyFile(f[0](d), f[1](d)))
			}
			return d, first, next
		}
		name := string(rune('0' + cut))
		t.Run("resume after write "+name, func(t *testing.T) {
			d, first, next := prepare(t)
			ca, err := d.CA()
			require.NoError(t, err)
			if want := map[bool]string{false: first, true: next}[cut >= signs]; ca.Fingerprint() != want {
				t.Fatalf("%s signs, want %s", ca.Fingerprint(), want)
			}
			if all := d.trustedFingerprints(t); len(all) != 2 {
				t.Fatalf("trusts %v", all)
			}
			cas, err := d.CAs()
			require.NoError(t, err)
			require.Len(t, cas, 2)
			old, err1 := d.OldCA()
			cert, err2 := os.ReadFile(map[bool]string{false: d.NextCAFile(), true: d.CAFile()}[cut >= signs])
			key, err3 := os.ReadFile(map[bool]string{false: d.NextCAKeyFile(), true: d.CAKeyFile()}[cut >= signs])
			err = errors.Join(err1, err2, err3)
			require.NoError(t, err)
			require.Equal(t, cut >= signs, old != "", old)
			// These are the steps that 'matriarch ca rotate' requests when it is run again.
			for _, step := range []func() error{
				func() error { return d.StageCA(cert, key) },
				func() error { return d.AdvanceCA(next) },
				func() error { return d.DropOldCA(next) },
				func() error { return d.DropOldCA(next) },
			} {
				require.NoError(t, step())
			}
			if all := d.trustedFingerprints(t); len(all) != 1 || all[0] != next {
				t.Errorf("trusts %v, want %s", all, next)
			}
			checkRemoved(t, d.NextCAFile(), d.NextCAKeyFile(), d.OldCAFile(), d.OldCAKeyFile())
		})
		t.Run("abandon after write "+name, func(t *testing.T) {
			d, first, next := prepare(t)
			err := d.ForgetCA(next)
			if cut >= signs {
				require.ErrorContains(t, err, "continue with 'matriarch ca rotate'",
					"ForgetCA must refuse the signing CA")
				return
			}
			require.NoError(t, err)
			if all := d.trustedFingerprints(t); len(all) != 1 || all[0] != first {
				t.Errorf("trusts %v, want %s", all, first)
			}
			checkRemoved(t, d.NextCAFile(), d.NextCAKeyFile())
			other, otherKey := newCAKeyPair(t)
			require.NoError(t, d.StageCA(other, otherKey), "another rotation")
		})
	}
	t.Run("while the old CA is dropped", func(t *testing.T) {
		d, _, next := newRotatingDir(t)
		require.NoError(t, errors.Join(d.AdvanceCA(next), remove(d.OldCAKeyFile())))
		old, err := d.OldCA()
		require.NoError(t, err, "the unfinished rotation is not detected")
		require.NotEmpty(t, old)
		require.NoError(t, d.DropOldCA(next))
		checkRemoved(t, d.OldCAFile(), d.OldCAKeyFile())
	})
}

// blockRemoval replaces a file with a non-empty directory, so that removing it fails until unblock is called.
func blockRemoval(t *testing.T, path string) (unblock func()) {
	t.Helper()
	require.NoError(t, errors.Join(remove(path), os.MkdirAll(filepath.Join(path, "x"), 0o700)))
	return func() {
		require.NoError(t, os.RemoveAll(path))
	}
}

// TestInterruptedCARemoval interrupts the removal of a CA between its two files. A replaced CA must remain visible, so
// that the rotation is finished later. A next CA must no longer be trusted, because it could never sign without its
// key.
func TestInterruptedCARemoval(t *testing.T) {
	t.Run("replaced", func(t *testing.T) {
		d, first, next := newRotatingDir(t)
		require.NoError(t, d.AdvanceCA(next))
		unblock := blockRemoval(t, d.OldCAKeyFile())
		require.Error(t, d.DropOldCA(next), "dropped a CA whose key cannot be removed")
		old, err := d.OldCA()
		require.NoError(t, err, "the unfinished rotation is not detected")
		require.Equal(t, first, old)
		unblock()
		require.NoError(t, d.DropOldCA(next))
		checkRemoved(t, d.OldCAFile(), d.OldCAKeyFile())
	})
	t.Run("staged", func(t *testing.T) {
		d, first, next := newRotatingDir(t)
		unblock := blockRemoval(t, d.NextCAKeyFile())
		require.Error(t, d.ForgetCA(next), "forgot a CA whose key cannot be removed")
		if all := d.trustedFingerprints(t); !slices.Equal(all, []string{first}) {
			t.Fatalf("trusts %v, want %s", all, first)
		}
		unblock()
		require.NoError(t, d.StageCA(newCAKeyPair(t)), "another rotation")
	})
}

func newCAKeyPair(t *testing.T) (cert, key []byte) {
	t.Helper()
	ca, err := pki.NewCA(cluster, time.Now())
	require.NoError(t, err)
	key, err = ca.KeyPEM()
	require.NoError(t, err)
	return ca.CertPEM(), key
}

// TestSecondRotationIsRefused checks that a second CA rotation is refused with a hint, and is possible once the first
// has been abandoned.
func TestSecondRotationIsRefused(t *testing.T) {
	d, _, next := newRotatingDir(t)
	cert, key := newCAKeyPair(t)
	require.ErrorContains(t, d.StageCA(cert, key), "--abandon")
	require.NoError(t, d.ForgetCA("sha256:another"))
	if staged, err := d.NextCA(); err != nil || staged != next {
		t.Fatalf("the next CA is %q after ForgetCA with another fingerprint, want %q: %v", staged, next, err)
	}
	require.NoError(t, errors.Join(d.ForgetCA(next), d.ForgetCA(next), d.StageCA(cert, key)))
}

// TestJoiningNodeReceivesRotationState checks that a node that joins during a CA rotation ends up at the same step as
// the node that admitted it, whichever CAs it had before.
func TestJoiningNodeReceivesRotationState(t *testing.T) {
	for _, signs := range []bool{false, true} {
		from, _, next := newRotatingDir(t)
		if signs {
			require.NoError(t, from.AdvanceCA(next))
		}
		to, _, _ := newRotatingDir(t)
		ca, err1 := os.ReadFile(from.CAFile())
		key, err2 := os.ReadFile(from.CAKeyFile())
		r, err3 := from.Rotation()
		err := errors.Join(err1, err2, err3, to.SaveMaterial(Material{CA: ca, CAKey: key}), to.SaveRotation(r))
		require.NoError(t, err)
		if want, got := from.trustedFingerprints(t), to.trustedFingerprints(t); !slices.Equal(want, got) {
			t.Errorf("trusts %v, want %v", got, want)
		}
		require.NoError(t, errors.Join(to.AdvanceCA(next), to.DropOldCA(next)))
		if all := to.trustedFingerprints(t); len(all) != 1 || all[0] != next {
			t.Errorf("trusts %v at the end", all)
		}
	}
}
