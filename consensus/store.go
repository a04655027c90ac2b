package consensus

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
)

const (
	storeFile         = "raft.db"
	lockWait          = time.Second
	retainedSnapshots = 2
)

// ErrRunning means that another process has locked the directory.
var ErrRunning = message.Errorf("another matriarch process is using this directory:\nHINT: stop it first")

// These are the keys of the stable store.
var (
	keyCurrentTerm = []byte("CurrentTerm")
	keyVoteTerm    = []byte("LastVoteTerm")
	keyVoteCand    = []byte("LastVoteCand")
	keyVote        = []byte("Vote") // replaces the previous two: term and candidate in one value
)

// store is the Raft log and the stable store, in one file.
//
// The library writes a vote in two calls, first the term and then the candidate. A crash between them would pair the
// new term with an older candidate, which could then get the vote without a check of its log. store therefore holds the
// term back, and writes it with the candidate under one key.
type store struct {
	*raftboltdb.BoltStore
	write   func([]*raft.Log) error // writes to the log; tests replace it to simulate a slow disk
	writing chan struct{}           // holds a token during a write; unlike a mutex, it works under testing/synctest
	writes  writeTimer
	onWrite func() // Config.OnWrite
	health  logHealth

	checkSpace func(*os.File) error // tests replace it to simulate a frozen file system

	heldTerm uint64 // the term of a vote whose candidate is not stored yet; only Raft's main goroutine writes it
	// fatal, once set, receives the error of a damaged entry, or of a failed write of the term or vote. After the
	// latter, exitOnError ends Raft's main goroutine, in which the library would otherwise panic.
	fatal atomic.Pointer[func(error)]
}

func openStore(dir string) (*store, error) {
	if err := osuser.WithOwnRights(func() error { return os.MkdirAll(dir, 0o700) }); err != nil {
		return nil, storeError(dir, err)
	}
	if err := Verify(dir); err != nil {
		return nil, err
	}
	b, err := openBolt(dir, false)
	if err != nil {
		return nil, err
	}
	return newStore(b), nil
}

func newStore(b *raftboltdb.BoltStore) *store {
	return &store{BoltStore: b, write: b.StoreLogs, checkSpace: checkSpace, writing: make(chan struct{}, 1)}
}

// openBolt opens the store, which the caller must have verified: bbolt panics on a damaged file.
func openBolt(dir string, readOnly bool) (b *raftboltdb.BoltStore, err error) {
	err = osuser.WithOwnRights(func() error {
		b, err = raftboltdb.New(raftboltdb.Options{
			Path: filepath.Join(dir, storeFile),
			BoltOptions: &bbolt.Options{
				Timeout: lockWait, NoFreelistSync: true, FreelistType: bbolt.FreelistMapType, ReadOnly: readOnly,
			},
			MsgpackUseNewTimeFormat: true,
		})
		return err
	})
	if err != nil {
		return nil, storeError(dir, err)
	}
	return b, nil
}

// storeError adds the directory and a remedy to err.
func storeError(dir string, err error) error {
	remedy := ""
	switch {
	case errors.Is(err, berrors.ErrTimeout):
		return fmt.Errorf("could not open Raft store in %s: %w", dir, ErrRunning)
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		remedy = ": free some space on that file system"
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS):
		remedy = ": the directory must be writable for this user"
	}
	return fmt.Errorf("could not open Raft store in %s: %w%s", dir, err, remedy)
}

func (s *store) beginWrite() (end func()) {
	s.writing <- struct{}{}
	endTiming := s.writes.begin()
	if s.onWrite != nil {
		s.onWrite()
	}
	return func() { endTiming(); <-s.writing }
}

// GetLog implements raft.LogStore. It refuses a damaged entry, which a follower would store with a new checksum.
func (s *store) GetLog(index uint64, l *raft.Log) error {
	if err := s.BoltStore.GetLog(index, l); err != nil {
		return err
	}
	err := verifyChecksum(l)
	if fatal := s.fatal.Load(); err != nil && fatal != nil {
		(*fatal)(&DamageError{Path: storeFile, Defect: err})
	}
	return err
}

// StoreLog implements raft.LogStore.
func (s *store) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (s *store) StoreLogs(logs []*raft.Log) error {
	defer s.beginWrite()()
	err := s.write(withChecksums(logs))
	s.health.recordWrite(err, len(logs) > 0)
	return err
}

// SetUint64 implements raft.StableStore.
func (s *store) SetUint64(key []byte, v uint64) error {
	if string(key) == string(keyVoteTerm) {
		s.heldTerm = v
		return nil
	}
	defer s.beginWrite()()
	return s.exitOnError(s.BoltStore.SetUint64(key, v))
}

// Set implements raft.StableStore.
func (s *store) Set(key, val []byte) error {
	defer s.beginWrite()()
	if string(key) == string(keyVoteCand) {
		return s.exitOnError(s.BoltStore.Set(keyVote, append(binary.BigEndian.AppendUint64(nil, s.heldTerm), val...)))
	}
	return s.exitOnError(s.BoltStore.Set(key, val))
}

// GetUint64 implements raft.StableStore.
func (s *store) GetUint64(key []byte) (uint64, error) {
	if string(key) != string(keyVoteTerm) {
		return s.BoltStore.GetUint64(key)
	}
	term, _, err := s.vote()
	return term, err
}

// Get implements raft.StableStore.
func (s *store) Get(key []byte) ([]byte, error) {
	if string(key) != string(keyVoteCand) {
		return s.BoltStore.Get(key)
	}
	_, candidate, err := s.vote()
	return candidate, err
}

func (s *store) vote() (term uint64, candidate []byte, err error) {
	v, err := s.BoltStore.Get(keyVote)
	if err != nil {
		return 0, nil, err // "not found" must reach the library as it is
	}
	if len(v) < 8 {
		return 0, nil, errors.New("the stored Raft vote is damaged")
	}
	return binary.BigEndian.Uint64(v), v[8:], nil
}

func (s *store) exitOnError(err error) error {
	if fatal := s.fatal.Load(); err != nil && fatal != nil {
		(*fatal)(message.Errorf("could not write the Raft term or vote: %w;"+
			"\nDETAIL: the node cannot take part in Raft:"+
			"\nHINT: check the disk of the state directory", err))
		runtime.Goexit()
	}
	return err
}
