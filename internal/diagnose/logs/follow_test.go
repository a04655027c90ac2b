package logs

import (
	"context"
	"fmt"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFollowerResumesAfterFailures(t *testing.T) {
	reads, got := 0, ""
	f := Follower{
		Read: func(_ context.Context, r Request) (Excerpt, error) {
			reads++
			if reads == 2 || reads == 3 {
				return Excerpt{}, io.EOF
			}
			offset := r.After[0].Offset
			return Excerpt{Text: fmt.Append(nil, offset), Next: Cursor{{Offset: offset + 1}}}, nil
		},
		Print: func(e Excerpt) error {
			got += string(e.Text)
			if reads >= 5 {
				return io.ErrClosedPipe
			}
			return nil
		},
		OnFailure: func(error) { got += "!" },
	}
	err := f.FollowLog(t.Context(), Agent, Cursor{{Offset: 5}})
	require.ErrorIs(t, err, io.ErrClosedPipe)
	require.Equal(t, "5!67", got)
}
