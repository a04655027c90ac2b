package consensus

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

// bbolt trusts its file. It reads pages through a memory map, partly in goroutines of its own, so a damaged page can
// cause a panic, a fault or an endless loop that no caller can intercept. A child process therefore checks the store.

// checkerName is the name under which this program runs as that child. The store is its standard input.
const checkerName = "matriarch-check-raft-store"

// crashExitCode is the exit code of a Go program after a panic or a fatal error. A damaged page makes bbolt read from
// arbitrary addresses and allocate arbitrary amounts, so the message of the crash is unpredictable.
const crashExitCode = 2

// This function turns the child into the checker before main runs, so that every program that opens a store has one.
func init() {
	if len(os.Args) == 1 && os.Args[0] == checkerName {
		if err := runChecker(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			syscall.Exit(1)
		}
		syscall.Exit(0)
	}
}

// storeCheck is the result of checking the store's file.
type storeCheck struct {
	Defect        string   // empty if the store is intact
	Indexes       []uint64 // the indexes of the log entries, in ascending order
	IsInitialized bool     // false if a crash interrupted the creation of the store
}

// checkStoreFile verifies the pages and values of the store. An error means that the check could not run, and says
// nothing about the store. bbolt turns the caller's lock into a shared one, which still keeps a node from starting.
func checkStoreFile(file *os.File) (result storeCheck, err error) {
	if info, err := file.Stat(); err != nil || info.Size() == 0 {
		return result, err
	}
	var stderr bytes.Buffer
	cmd := exec.Cmd{Path: "/proc/self/exe", Args: []string{checkerName}, Stdin: file, Stderr: &stderr}
	if os.Geteuid() == 0 { // A confined process may not be allowed to execute its own program.
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{NoSetGroups: true}}
	}
	out, err := cmd.Output()
	message, _, _ := strings.Cut(stderr.String(), "\n")
	switch {
	case cmd.ProcessState.ExitCode() == crashExitCode:
		return storeCheck{Defect: "reading it causes a crash (" + message + ")"}, nil
	case err != nil && message != "":
		return result, fmt.Errorf("%w: %s", err, message)
	case err != nil:
		return result, err
	}
	return result, json.Unmarshal(out, &result)
}

// runChecker checks the store, and writes a storeCheck to the standard output. An endless loop in bbolt allocates
// memory, so runChecker limits the memory and not the time, which would report a slow disk as damage.
func runChecker() error {
	info, err := os.Stdin.Stat()
	if err != nil {
		return err
	}
	var result storeCheck
	done := make(chan error)
	go func() { done <- result.readStore(os.Stdin, info.Size()) }()
	memoryLimit := uint64(128<<20 + 4*info.Size())
	var memory runtime.MemStats
	for memory.HeapInuse+memory.StackInuse < memoryLimit {
		select {
		case err := <-done:
			if errno, ok := errors.AsType[syscall.Errno](err); ok && errno != syscall.EIO {
				return err
			} else if err != nil {
				result.Defect = err.Error()
			}
			return json.NewEncoder(os.Stdout).Encode(result)
		case <-time.After(20 * time.Millisecond):
			runtime.ReadMemStats(&memory)
		}
	}
	return json.NewEncoder(os.Stdout).Encode(storeCheck{Defect: "its pages refer to each other without end"})
}

// readStore fills in c, and returns the first defect. It closes nothing, because bbolt may still be reading after a
// defect, and the process is about to exit.
func (c *storeCheck) readStore(file *os.File, size int64) error {
	db, err := bbolt.Open(storeFile, 0, &bbolt.Options{
		ReadOnly: true, OpenFile: func(string, int, os.FileMode) (*os.File, error) { return file, nil },
	})
	if err != nil {
		return err
	}
	tx, err := db.Begin(false)
	if err != nil {
		return err
	}
	if err := checkMetaPages(file, db.Info().PageSize); err != nil {
		return err
	}
	if size < tx.Size() {
		return fmt.Errorf("it is truncated to %d bytes, but should have %d", size, tx.Size())
	}
	if err := <-tx.Check(); err != nil {
		return fmt.Errorf("a page is invalid (%w)", err)
	}
	if first, _ := tx.Cursor().First(); first == nil {
		return nil
	}
	c.IsInitialized = true
	stable, logs := tx.Bucket([]byte(stableBucket)), tx.Bucket([]byte(logBucket))
	if stable == nil || logs == nil {
		return fmt.Errorf("the bucket %q or %q is missing", stableBucket, logBucket)
	}
	if err := stable.ForEach(checkStableValue); err != nil {
		return err
	}
	return logs.ForEach(func(key, value []byte) error {
		if len(key) != 8 {
			return fmt.Errorf("a log entry has the invalid key %x", key)
		}
		index := binary.BigEndian.Uint64(key)
		var l raft.Log
		err := codec.NewDecoderBytes(value, new(codec.MsgpackHandle)).Decode(&l)
		if err != nil || l.Index != index || !isWellFormedEntry(&l) {
			return fmt.Errorf("log entry %d cannot be decoded", index)
		}
		c.Indexes = append(c.Indexes, index)
		return verifyChecksum(&l)
	})
}

// checkMetaPages verifies the checksums of both meta pages. If only one is damaged, bbolt silently uses the other,
// which may undo the last commit, and with it a vote or an acknowledged entry.
func checkMetaPages(file *os.File, pageSize int) error {
	const pageHeaderSize, checksumOffset = 16, 56
	for id := range 2 {
		meta := make([]byte, checksumOffset+8)
		if _, err := file.ReadAt(meta, int64(id*pageSize+pageHeaderSize)); err != nil {
			return fmt.Errorf("could not read meta page %d: %w", id, err)
		}
		sum := fnv.New64a()
		_, _ = sum.Write(meta[:checksumOffset])
		if sum.Sum64() != binary.NativeEndian.Uint64(meta[checksumOffset:]) {
			return fmt.Errorf("meta page %d is invalid", id)
		}
	}
	return nil
}

// checkStableValue checks the size of one value of the stable store. A newer version may have added other keys.
func checkStableValue(key, value []byte) error {
	if k, size := string(key), len(value); k == string(keyCurrentTerm) && size != 8 ||
		k == string(keyVote) && size < 8 || k == string(keyRequired) && size != 16 {
		return fmt.Errorf("the value of %s has the invalid size %d", key, size)
	}
	return nil
}

// isWellFormedEntry reports whether the data of a log entry can be decoded.
func isWellFormedEntry(l *raft.Log) bool {
	switch l.Type {
	case raft.LogCommand:
		return json.Valid(l.Data)
	case raft.LogConfiguration:
		return codec.NewDecoderBytes(l.Data, new(codec.MsgpackHandle)).Decode(new(raft.Configuration)) == nil
	default:
		return l.Type == raft.LogNoop || l.Type == raft.LogBarrier
	}
}
