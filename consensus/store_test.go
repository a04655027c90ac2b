package consensus

import (
	"bytes"
	"encoding/binary"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// reopen closes s, if there is one, and opens the store without the child process that verifies it.
func reopen(t interface{ Fatal(...any) }, s *store, dir string) *store {
	if s != nil {
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
	b, err := openBolt(dir, false)
	if err != nil {
		t.Fatal(err)
	}
	return newStore(b)
}

func readVote(t interface{ Fatal(...any) }, s *store) (uint64, string) {
	term, err := s.GetUint64(keyVoteTerm)
	if err != nil && err.Error() != "not found" {
		t.Fatal(err)
	}
	cand, err := s.Get(keyVoteCand)
	if err != nil && err.Error() != "not found" {
		t.Fatal(err)
	}
	return term, string(cand)
}

// TestVoteIsWrittenAtomically checks that a crash at any point in a series of votes leaves the last complete vote.
func TestVoteIsWrittenAtomically(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		dir, err := os.MkdirTemp(t.TempDir(), "")
		require.NoError(rt, err)
		s := reopen(rt, nil, dir)
		defer func() { _ = s.Close() }()
		var wantTerm uint64
		var wantCand string
		for term := uint64(1); term < 8; term++ {
			cand := rapid.StringMatching("[a-c]{1,3}").Draw(rt, "candidate")
			require.NoError(rt, s.SetUint64(keyVoteTerm, term))
			if rapid.Bool().Draw(rt, "crash between") {
				s = reopen(rt, s, dir)
			} else {
				require.NoError(rt, s.Set(keyVoteCand, []byte(cand)))
				wantTerm, wantCand = term, cand
			}
			if gotTerm, gotCand := readVote(rt, s); gotTerm != wantTerm || gotCand != wantCand {
				rt.Fatalf("vote is (%d, %q), want (%d, %q)", gotTerm, gotCand, wantTerm, wantCand)
			}
		}
	})
}

// TestVoteIsOneKey checks that a vote's term and candidate are stored together under one key, and nowhere else.
func TestVoteIsOneKey(t *testing.T) {
	s := reopen(t, nil, t.TempDir())
	defer s.Close()
	require.NoError(t, s.SetUint64(keyVoteTerm, 7))
	for _, k := range [][]byte{keyVote, keyVoteTerm} {
		if _, err := s.BoltStore.Get(k); err == nil {
			t.Errorf("key %s is written before the candidate is known", k)
		}
	}
	require.NoError(t, s.Set(keyVoteCand, []byte("b")))
	got, err := s.BoltStore.Get(keyVote)
	want := append(binary.BigEndian.AppendUint64(nil, 7), 'b')
	require.NoError(t, err)
	require.True(t, bytes.Equal(got, want))
	_, err = s.BoltStore.Get(keyVoteCand)
	require.Error(t, err, "the candidate has a key of its own")
}

func TestOpenStoreErrors(t *testing.T) {
	dir := t.TempDir()
	s := reopen(t, nil, dir)
	defer s.Close()
	_, err := openStore(dir)
	require.ErrorContains(t, err, "another matriarch process is using this directory", "opened twice")
	file := t.TempDir() + "/file"
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	_, err = openStore(file + "/sub")
	require.ErrorContains(t, err, file, "directory below a file")
	for err, remedy := range map[error]string{
		&os.PathError{Op: "open", Path: "x", Err: syscall.ENOSPC}: "free some space",
		&os.PathError{Op: "open", Path: "x", Err: syscall.EACCES}: "must be writable",
	} {
		if got := storeError("/d", err).Error(); !strings.Contains(got, remedy) || !strings.Contains(got, "/d") {
			t.Errorf("%v: %s", err, got)
		}
	}
}

func TestGuardIgnoresEntriesOfOtherTerms(t *testing.T) {
	e := newEntry([]byte("x"), 5)
	e.Term = 6
	// The state machine is nil, so the call panics if the entry reaches it.
	got, _ := (termGuard{}).Apply(&e).(error)
	require.ErrorIs(t, got, errWrongTerm, "entry decided in term 5, appended in term 6")
	l := raft.Log{Data: []byte("x"), Extensions: []byte("of another writer")}
	defer func() {
		if recover() == nil {
			t.Error("an entry without a term must reach the machine")
		}
	}()
	(termGuard{}).Apply(&l)
}
