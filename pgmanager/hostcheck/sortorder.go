package hostcheck

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"os/exec"
	"unicode"
	"unicode/utf8"

	"matriarch/fsm"
)

// sampleStep is the distance between the code points whose order MeasureSortOrder tests. The known orders differ in
// whole ranges of them.
const sampleStep = 101

// MeasureSortOrder returns a version for the locale C.UTF-8, which PostgreSQL does not record. The answer is that of
// the first call since the server has started.
func (c *Checker) MeasureSortOrder(ctx context.Context) (string, error) {
	return c.remember(string(fsm.NeedSortOrder), func() (string, error) { return measureSortOrder(ctx) })
}

// measureSortOrder returns a checksum of the order in which the host's C.UTF-8 sorts a sample of characters, or "" if
// the host does not have the program sort. From glibc 2.35 on, that is the order of the code points. Before, each
// distribution had an order of its own, and some have adopted the new one, so the library's version would mislead.
func measureSortOrder(ctx context.Context) (string, error) {
	var sample []byte
	for r := '!'; r <= unicode.MaxRune; r += sampleStep {
		if utf8.ValidRune(r) {
			sample = append(utf8.AppendRune(sample, r), '\n')
		}
	}
	cmd := exec.CommandContext(ctx, "sort")
	cmd.Env = append(cmd.Environ(), "LC_ALL=C.UTF-8")
	cmd.Stdin = bytes.NewReader(sample)
	sorted, err := cmd.Output()
	switch {
	case errors.Is(err, exec.ErrNotFound):
		return "", nil
	case err != nil:
		return "", fmt.Errorf("could not test the sort order of locale C.UTF-8 with the program sort: %w", err)
	case bytes.Equal(sorted, sample):
		return "code-point-order", nil
	}
	return fmt.Sprintf("order-%08x", crc32.ChecksumIEEE(sorted)), nil
}
