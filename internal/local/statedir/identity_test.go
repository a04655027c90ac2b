package statedir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/transport"
	"matriarch/transport/pki"
)

const cluster, node = "0aaaaaaa-0000-4000-8000-000000000001", "0ccccccc-0000-4000-8000-000000000001"

func newFilledDir(t *testing.T) (Dir, Identity) {
	t.Helper()
	d := Dir(filepath.Join(t.TempDir(), "state"))
	ca, err := pki.NewCA(cluster, time.Now())
	require.NoError(t, err)
	key, csr, err := pki.NewKeyAndCSR()
	require.NoError(t, err)
	cert, err := ca.SignCSR(csr, node, "n1", time.Now())
	require.NoError(t, err)
	caKey, err := ca.KeyPEM()
	require.NoError(t, err)
	id := Identity{ClusterID: cluster, Incarnation: 3, NodeID: node, Name: "n1"}
	err = errors.Join(
		d.SaveMaterial(Material{Cert: cert, Key: key, CA: ca.CertPEM(), CAKey: caKey}),
		d.SaveSecrets(map[string]string{Superuser: "s1", Replication: "s2"}),
		d.Save(id),
	)
	require.NoError(t, err)
	return d, id
}

func TestRoundTrip(t *testing.T) {
	d, want := newFilledDir(t)
	got, err := d.Load()
	diff := cmp.Diff(want, got)
	require.NoError(t, err)
	require.Empty(t, diff)
	tls, err := d.TLS()
	require.NoError(t, err)
	if tls.Self() != (transport.Peer{ClusterID: cluster, NodeID: node}) || tls.Incarnation() != 3 {
		t.Fatalf("identity of the certificate: %+v, incarnation %d", tls.Self(), tls.Incarnation())
	}
	ca, err := d.CA()
	require.NoError(t, err)
	fp, err := d.CAFingerprint()
	require.NoError(t, err)
	require.Equal(t, ca.Fingerprint(), fp)
	secrets, err := d.Secrets()
	diff = cmp.Diff(map[string]string{Superuser: "s1", Replication: "s2"}, secrets)
	require.NoError(t, err)
	require.Empty(t, diff)
}

func TestFilesArePrivate(t *testing.T) {
	d, _ := newFilledDir(t)
	for _, f := range []string{d.File(), d.KeyFile(), d.CAKeyFile(), d.SecretFile(Superuser)} {
		st, err := os.Stat(f)
		require.NoError(t, err)
		if st.Mode().Perm() != 0o600 {
			t.Errorf("%s has mode %o", f, st.Mode().Perm())
		}
	}
	for _, dir := range []string{d.tlsDir(), d.secretsDir()} {
		st, err := os.Stat(dir)
		require.NoError(t, err)
		if st.Mode().Perm() != 0o700 {
			t.Errorf("%s has mode %o", dir, st.Mode().Perm())
		}
	}
}

func TestPeers(t *testing.T) {
	d, _ := newFilledDir(t)
	got, err := d.Peers()
	require.NoError(t, err, "without a file")
	require.Empty(t, got, "without a file")
	want := []Peer{{ID: node, Name: "n1", Addr: "127.0.0.1:7400"}}
	require.NoError(t, d.SavePeers(want))
	got, err = d.Peers()
	diff := cmp.Diff(want, got)
	require.NoError(t, err)
	require.Empty(t, diff)
}

func TestLoadRefuses(t *testing.T) {
	t.Run("no cluster", func(t *testing.T) {
		d := Dir(t.TempDir())
		_, err := d.Load()
		require.ErrorIs(t, err, ErrNotMember)
		require.False(t, d.Exists())
	})
	for name, text := range map[string]string{"incomplete": `{"node_id":"x"}`, "damaged": `{"node_id":`} {
		t.Run(name, func(t *testing.T) {
			d := Dir(t.TempDir())
			require.NoError(t, os.WriteFile(d.File(), []byte(text), 0o600))
			_, err := d.Load()
			require.ErrorContains(t, err, name)
		})
	}
	t.Run("missing secret", func(t *testing.T) {
		d, _ := newFilledDir(t)
		_, err := d.Secret("unknown")
		require.ErrorIs(t, err, fs.ErrNotExist)
	})
	t.Run("secret with a path", func(t *testing.T) {
		d, _ := newFilledDir(t)
		require.Error(t, d.SaveSecrets(map[string]string{"../x": "s"}), "a secret's name with a path was accepted")
	})
}
