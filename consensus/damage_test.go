package consensus

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/fnv"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
	"matriarch/test/harness/full"
)

const damageMarker = "marker"

func must(t *testing.T, err error) {
	t.Helper()
	require.NoError(t, err)
}

// writeRaftDir creates a directory with a snapshot at index 10 and the entries from 11 to 99. The store has branch
// pages, overflow pages and an inline bucket.
func writeRaftDir(t *testing.T) (dir string, content []byte) {
	t.Helper()
	dir, s := t.TempDir(), fsm.NewState()
	s.Index = 10
	must(t, Restore(dir, "a", s))
	st := reopen(t, nil, dir)
	var logs []*raft.Log
	for i := uint64(11); i < 100; i++ {
		data := `{"` + damageMarker + `":"` + strings.Repeat("x", 50+int(i/99)*9000) + `"}`
		logs = append(logs, &raft.Log{Index: i, Term: 1, Type: raft.LogCommand, Data: []byte(data)})
	}
	must(t, errors.Join(st.StoreLogs(logs), st.Close()))
	content, err := os.ReadFile(filepath.Join(dir, storeFile))
	must(t, err)
	return dir, content
}

// addHugeFreeList turns the last page of a store into a list of free pages that cannot be allocated. bbolt then ends
// with a fatal error, and not with a panic.
func addHugeFreeList(store []byte) []byte {
	page, order := os.Getpagesize(), binary.NativeEndian
	list := store[len(store)-page:]
	order.PutUint16(list[8:], 0x10)            // This is the type of the page.
	order.PutUint16(list[10:], math.MaxUint16) // The real length follows the header.
	order.PutUint64(list[16:], 1<<42)
	for _, meta := range [][]byte{store[16:], store[page+16:]} {
		order.PutUint64(meta[32:], uint64(len(store)/page-1))
		sum := fnv.New64a()
		_, _ = sum.Write(meta[:56])
		order.PutUint64(meta[56:], sum.Sum64())
	}
	return store
}

// TestDamageIsReportedAndSetAside checks that every reader of a damaged directory names the file and the remedy, and
// that the remedy works without deleting anything.
func TestDamageIsReportedAndSetAside(t *testing.T) {
	if testing.Short() {
		t.Skip("has too many cases for -short")
	}
	page := os.Getpagesize()
	editStore := func(edit func([]byte) []byte) func(string, []byte) (string, error) {
		return func(dir string, content []byte) (string, error) {
			path := filepath.Join(dir, storeFile)
			return path, os.WriteFile(path, edit(content), 0o600)
		}
	}
	editSnapshot := func(name string) func(string, []byte) (string, error) {
		return func(dir string, _ []byte) (string, error) {
			found, _ := filepath.Glob(filepath.Join(dir, snapshotDir, "*", name))
			return dir, os.WriteFile(found[0], []byte("garbage"), 0o600)
		}
	}
	for name, c := range map[string]struct {
		damage      func(dir string, content []byte) (path string, err error)
		hasSnapshot bool
	}{
		"truncated":            {editStore(func(b []byte) []byte { return b[:4*page] }), true},
		"truncated to 9 bytes": {editStore(func(b []byte) []byte { return b[:9] }), true},
		"first meta page":      {editStore(func(b []byte) []byte { clear(b[:page]); return b }), true},
		"second meta page":     {editStore(func(b []byte) []byte { clear(b[page : 2*page]); return b }), true},
		"data pages":           {editStore(func(b []byte) []byte { clear(b[2*page:]); return b }), true},
		"endless page": {editStore(func(b []byte) []byte { // bbolt allocates memory for each overflow page.
			lastPage := bytes.LastIndex(b, []byte(damageMarker)) / page * page
			binary.NativeEndian.PutUint32(b[lastPage+12:], math.MaxUint32)
			return b
		}), true},
		"huge free list": {editStore(addHugeFreeList), true},
		"entry": {editStore(func(b []byte) []byte {
			return bytes.ReplaceAll(b, []byte(damageMarker), make([]byte, len(damageMarker)))
		}), true},
		"flipped bit": {editStore(func(b []byte) []byte {
			return bytes.ReplaceAll(b, []byte(damageMarker), []byte("larker"))
		}), true},
		"snapshot":          {editSnapshot("state.bin"), false},
		"snapshot metadata": {editSnapshot("meta.json"), false},
	} {
		t.Run(name, func(t *testing.T) {
			dir, content := writeRaftDir(t)
			path, err := c.damage(dir, content)
			must(t, err)
			damaged, err := os.ReadFile(filepath.Join(dir, storeFile))
			must(t, err)
			_, openErr := openStore(dir)
			_, _, _, inspectErr := Inspect(dir)
			_, recoverErr := Recover(dir, "a")
			for _, err := range []error{Verify(dir), openErr, inspectErr, recoverErr} {
				_, ok := errors.AsType[*DamageError](err)
				require.True(t, ok, err)
				require.ErrorContains(t, err, path, err)
				require.ErrorContains(t, err, "matriarch reset-raft", err)
			}
			aside, err := SetAsideDamaged(dir, time.Now())
			must(t, err)
			kept, err := os.ReadFile(filepath.Join(aside.Dir, storeFile))
			require.NoError(t, err)
			require.True(t, bytes.Equal(kept, damaged))
			require.Equal(t, c.hasSnapshot, aside.HasSnapshot, aside)
			must(t, Verify(dir))
			if _, err := Recover(dir, "a"); (err == nil) != c.hasSnapshot { // This is how the only voter continues.
				t.Errorf("recovery from the remaining snapshot: %v", err)
			}
		})
	}
}

func TestSetAsideRefusals(t *testing.T) {
	dir, _ := writeRaftDir(t)
	_, err := SetAsideDamaged(dir, time.Now())
	require.ErrorContains(t, err, "is not damaged", "intact store")
	s := reopen(t, nil, dir)
	defer s.Close()
	_, err = SetAsideDamaged(dir, time.Now())
	require.ErrorIs(t, err, ErrRunning, "store in use")
}

// TestVerifiedStoreNeverPanics changes random bytes, mostly in the headers of pages. bbolt must be able to open and
// read every store that passes the verification.
func TestVerifiedStoreNeverPanics(t *testing.T) {
	if testing.Short() {
		t.Skip("has too many cases for -short")
	}
	dir, intact := writeRaftDir(t)
	random, page := rand.New(rand.NewPCG(1, 1)), os.Getpagesize()
	used, detected := len(bytes.TrimRight(intact, "\x00"))/page+1, 0
	changes := 60
	if full.Enabled() {
		changes = 400
	}
	for range changes {
		content := slices.Clone(intact)
		for range 1 + random.IntN(3) {
			content[random.IntN(used)*page+random.IntN(16<<random.IntN(9))] ^= 1 << random.IntN(8)
		}
		must(t, os.WriteFile(filepath.Join(dir, storeFile), content, 0o600))
		_, _, _, err := Inspect(dir)
		if _, ok := errors.AsType[*DamageError](err); ok {
			detected++
			continue
		}
		must(t, err)
		s, err := openStore(dir)
		must(t, err)
		must(t, s.Close())
	}
	if detected == 0 || detected == changes {
		t.Errorf("%d of %d changes were detected", detected, changes)
	}
}

// TestIntactStoreIsNeverRefused appends entries, and deletes them from both ends as Raft does.
func TestIntactStoreIsNeverRefused(t *testing.T) {
	dir, random := t.TempDir(), rand.New(rand.NewPCG(1, 1))
	first, next := uint64(1), uint64(1)
	for range 30 {
		s, err := openBolt(dir, false) // There are no snapshots, so only the file is verified.
		must(t, err)
		var logs []*raft.Log
		for range random.IntN(400) {
			data := `"` + strings.Repeat("x", random.IntN(1<<random.IntN(14))) + `"`
			logs, next = append(logs, &raft.Log{Index: next, Term: 1, Data: []byte(data)}), next+1
		}
		must(t, s.StoreLogs(logs))
		if cut := first + random.Uint64N(next-first+1); random.IntN(2) == 0 {
			must(t, s.DeleteRange(first, cut-1))
			first = cut
		} else {
			must(t, s.DeleteRange(cut, next))
			next = cut
		}
		must(t, s.Close())
		file, err := os.Open(filepath.Join(dir, storeFile))
		must(t, err)
		result, err := checkStoreFile(file)
		must(t, errors.Join(err, file.Close()))
		if result.Defect != "" || uint64(len(result.Indexes)) != next-first {
			t.Fatalf("%d entries, want those from %d to %d; %s", len(result.Indexes), first, next-1, result.Defect)
		}
	}
}
