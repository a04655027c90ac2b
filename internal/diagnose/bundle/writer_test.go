package bundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"testing"
	"time"
)

func TestArchive(t *testing.T) {
	var b bytes.Buffer
	now := time.Unix(1700000000, 0)
	w := NewWriter(&b, "support", NewRedactor(Secrets{credentials: []string{"hunter22"}}, nil), now)
	if err := errors.Join(w.Add("a/b.txt", "x hunter22"), w.Add("../../etc/passwd", "y"), w.Close()); err != nil {
		t.Fatal(err)
	}
	gz, err := gzip.NewReader(&b)
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]string{}
	for tr := tar.NewReader(gz); ; {
		h, err := tr.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		data, err := io.ReadAll(tr)
		if err != nil || h.Mode != 0o600 || !h.ModTime.Equal(now) {
			t.Errorf("%+v, %v", h, err)
		}
		got[h.Name] = string(data)
	}
	if len(got) != 2 || got["support/a/b.txt"] != "x [removed]" || got["support/etc/passwd"] != "y" {
		t.Errorf("got %v", got)
	}
}
