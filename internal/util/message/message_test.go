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
	require.ErrorIs(t, err, io.EOF)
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
		{errors.New(down.Error()), "db2 is down: start it"},
		{errlist.Join(down, io.EOF), "2 errors:\n  - db2 is down\n    HINT:  start it\n  - EOF"},
		{Errorf("no role %s:\nHINT: create it", "x\nHINT:  drop it"), "no role x\nhint:  drop it\nHINT:  create it"},
	} {
		require.Equal(t, c.want, Format("%v", c.err).Lines())
	}
}
