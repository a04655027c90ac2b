package bundle

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"path"
	"time"
)

// Writer writes a support bundle as a tar.gz archive, with all files below one top-level directory.
type Writer struct {
	gz       *gzip.Writer
	tar      *tar.Writer
	dir      string
	redactor Redactor
	now      time.Time
}

// NewWriter returns a Writer that writes an archive to w. The files are stored below the directory dir, with the
// modification time now.
func NewWriter(w io.Writer, dir string, redactor Redactor, now time.Time) *Writer {
	gz := gzip.NewWriter(w)
	return &Writer{gz: gz, tar: tar.NewWriter(gz), dir: dir, redactor: redactor, now: now}
}

// Add removes the secrets from content and adds it to the archive as a file. The name is normalized, so that ".."
// cannot escape the top-level directory.
func (w *Writer) Add(name, content string) error {
	content = w.redactor.Clean(name, content)
	h := &tar.Header{
		Name: path.Join(w.dir, path.Clean("/"+name)), Mode: 0o600, Size: int64(len(content)),
		ModTime: w.now, Format: tar.FormatPAX,
	}
	err := w.tar.WriteHeader(h)
	if err == nil {
		_, err = io.WriteString(w.tar, content)
	}
	if err != nil {
		return fmt.Errorf("could not add %s to the support bundle: %w", name, err)
	}
	return nil
}

// Close finishes the archive. It does not close the underlying io.Writer.
func (w *Writer) Close() error {
	if err := errors.Join(w.tar.Close(), w.gz.Close()); err != nil {
		return fmt.Errorf("could not finish writing the support bundle: %w", err)
	}
	return nil
}
