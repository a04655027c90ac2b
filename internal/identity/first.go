package identity

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"matriarch/fsm"
	"matriarch/internal/account"
)

// FirstFile holds the first command of a new cluster from bootstrap until its Raft log has it.
func (d Dir) FirstFile() string { return d.path("bootstrap.json") }

// First reads the first command of a cluster; pending is false once its Raft log has it.
func (d Dir) First() (first fsm.Bootstrap, pending bool, err error) {
	var b []byte
	err = account.Own(func() error {
		b, err = os.ReadFile(d.FirstFile())
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		return first, false, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &first)
	}
	if err != nil {
		return first, false, fmt.Errorf("read the first command: %w", err)
	}
	return first, true, nil
}

// DropFirst removes the first command: the Raft log has it.
func (d Dir) DropFirst() error {
	return wrap("forget the first command", account.Own(func() error { return os.Remove(d.FirstFile()) }))
}

// RebalanceFile is there from a join with --rebalance until shards have begun to move.
func (d Dir) RebalanceFile() string { return d.path("rebalance-wanted") }
