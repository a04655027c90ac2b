package bundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestArchive(t *testing.T) {
	var b bytes.Buffer
	now := time.Unix(1700000000, 0)
	w := NewWriter(&b, "support", NewRedactor(Secrets{credentials: []string{"hunter22"}}, nil), now)
	require.NoError(t, errors.Join(w.Add("a/b.txt", "x hunter22"), w.Add("../../etc/passwd", "y"), w.Close()))
	gz, err := gzip.NewReader(&b)
	require.NoError(t, err)
	got := map[string]string{}
	for tr := tar.NewReader(gz); ; {
		h, err := tr.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		require.NoError(t, err)
		data, err := io.ReadAll(tr)
		require.NoError(t, err)
		require.EqualValues(t, 0o600, h.Mode, h)
		require.True(t, h.ModTime.Equal(now), h)
		got[h.Name] = string(data)
	}
	require.Len(t, got, 2)
	require.Equal(t, "x [removed]", got["support/a/b.txt"])
	require.Equal(t, "y", got["support/etc/passwd"])
}
