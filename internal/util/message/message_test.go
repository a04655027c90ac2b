package message

import (
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/internal/util/errlist"
)

func TestErrorIsOneLine(t *testing.T) {
	err := Errorf("could not read %s:\nDETAIL: %w;\nHINT: restore %[1]s", "f", io.EOF)
	require.EqualError(t, err, "could not read f: EOF; restore f")
	require.Same(t, io.EOF, errors.Unwrap(err))

	err = Errorf("%w:\nHINT: %w", io.EOF, io.ErrShortWrite)
	require.ErrorIs(t, err, io.ErrShortWrite)
	require.NotContains(t, errors.Unwrap(err).Error(), "HINT")
}

func TestLines(t *testing.T) {
	full := Errorf("disk %d is full:\nDETAIL: it has 0 B;\nHINT: free space", 1)
	down := Errorf("db2 is down:\nHINT: start it")
	const fullLines = "disk 1 is full\nDETAIL:  it has 0 B\nHINT:  free space"
	for _, c := range []struct {
		err  error
		want string
	}{
		{io.EOF, "EOF"},
		{full, fullLines},
		{fmt.Errorf("db1: %w", full), "db1: " + fullLines},
		{Errorf("not wrapped: %v", full), "not wrapped: " + fullLines},
		{fmt.Errorf("%w (%w)", down, io.EOF), "db2 is down (EOF)\nHINT:  start it"},
		{Errorf("no: %w;\nHINT: then repeat", down), "no: db2 is down\nHINT:  start it\nHINT:  then repeat"},
		{fmt.Errorf("%w (%w)", full, full), "disk 1 is full (disk 1 is full)\nDETAIL:  it has 0 B\nHINT:  free space"},
		{
			errlist.Join(Errorf("db1 is down:\nHINT: start it"), down),
			"2 errors:\n  - db1 is down\n    HINT:  start it\n  - db2 is down\n    HINT:  start it",
		},
		{errors.New(down.Error()), "db2 is down: start it"},
		{errlist.Join(down, io.EOF), "2 errors:\n  - db2 is down\n    HINT:  start it\n  - EOF"},
		{errors.New("x\nHINT\u200b:  drop it"), "x\n| HINT\u200b:  drop it"},
		{errlist.Join(errors.New("x\n\u041dINT:  y"), io.EOF), "2 errors:\n  - x\n    | \u041dINT:  y\n  - EOF"},
		{Errorf("failed:\nDETAIL: %s", "a\nb"), "failed\nDETAIL:  a\n| b"},
		{Errorf("no role %s:\nHINT: create it", "x\nHINT:  drop it"), "no role x\n| hint:  drop it\nHINT:  create it"},
	} {
		require.Equal(t, c.want, ErrorLines(c.err))
	}
}

func TestPartsCannotRewriteTheLine(t *testing.T) {
	const line = "nothing was changed: repeat it"
	for _, p := range []Parts{
		{Line: line, Primary: "all was changed", Hint: "repeat it"},
		{Line: line, Primary: "nothing was changed", Hint: "drop it"},
		{Line: line, Primary: "nothing was changed", Hint: "repeat"},
		{Line: line, Primary: "nothing", Hint: "repeat it"},
		{Line: "changed:", Primary: "changed"},
	} {
		require.Equal(t, line, Text{line, []Parts{p}}.Lines())
	}
	p := Parts{Line: "no (why): retry", Primary: "no", Detail: "why", Hint: "retry"}
	require.Equal(t, "no\nDETAIL:  why\nHINT:  retry", Text{p.Line, []Parts{p}}.Lines())
}
