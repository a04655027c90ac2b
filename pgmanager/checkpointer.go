package pgmanager

import (
	"context"
	"slices"
	"sync"
	"time"

	"matriarch/internal/util/poll"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
)

// Checkpointer waits for PostgreSQL's checkpointer process for as long as that process makes progress.
type Checkpointer struct {
	host     *host.Host
	sessions *host.Sessions
	data     *datadir.Dir

	mu            sync.Mutex
	waiters       int
	pid           int   // of the checkpointer, or 0 if it has not been found yet
	writtenBefore int64 // the bytes that it had written when the wait began
	progress      CheckpointProgress
}

// CheckpointProgress changes while a checkpoint advances. The zero value means that Matriarch awaits no checkpoint.
type CheckpointProgress struct {
	IsAwaited bool  `json:"awaited"`
	Written   int64 `json:"written"` // bytes
	// DiskWrites counts the writes of the data's disk while the checkpointer waits for it, as in fsync.
	DiskWrites uint64 `json:"disk_writes"`
}

// checkpointStallLimit is for how long a checkpoint may make no progress.
const checkpointStallLimit = 2 * time.Minute

// Run runs a checkpoint, or a restartpoint on a standby, and waits for its end. The checkpoint continues if ctx ends.
func (c *Checkpointer) Run(ctx context.Context) error {
	err := c.Await(ctx, checkpointStallLimit, func(ctx context.Context) error {
		return c.sessions.Exec(ctx, "run a checkpoint", "CHECKPOINT")
	})
	if poll.IsStalled(err) {
		return errutil.Wrap(err, "could not run a checkpoint")
	}
	return err
}

// shortCheckpoint is the duration below which another checkpoint would gain little.
const shortCheckpoint = 150 * time.Millisecond

// PrepareShutdown runs checkpoints for as long as each is clearly shorter than the one before. Clients are served
// meanwhile, and the shutdown then has to write only the buffers that they have dirtied during the last checkpoint.
func (c *Checkpointer) PrepareShutdown(ctx context.Context) error {
	c.addWaiters(1) // The progress covers all rounds.
	defer c.addWaiters(-1)
	_, err := poll.RepeatWhileFaster(shortCheckpoint, func() error { return c.Run(ctx) })
	return err
}

// Await runs work that waits for a checkpoint, such as a shutdown. It cancels the work, and returns a
// poll.StalledError, once the checkpointer has made no progress for the duration limit.
func (c *Checkpointer) Await(ctx context.Context, limit time.Duration, work func(context.Context) error) error {
	c.addWaiters(1)
	defer c.addWaiters(-1)
	return poll.WhileAdvancing(ctx, limit, c.ReadProgress, work)
}

func (c *Checkpointer) addWaiters(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waiters += n
	if c.waiters == 0 {
		c.pid, c.progress = 0, CheckpointProgress{}
	}
}

// ReadProgress returns the progress of the checkpoint that Matriarch is waiting for. It accesses no disk.
func (c *Checkpointer) ReadProgress() CheckpointProgress {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waiters == 0 {
		return CheckpointProgress{}
	}
	c.progress.IsAwaited = true
	if c.pid == 0 {
		c.pid = c.findProcess()
		c.writtenBefore = c.host.CountWrittenBytes(c.pid)
	}
	c.progress.Written = max(c.progress.Written, c.host.CountWrittenBytes(c.pid)-c.writtenBefore)
	if p, _ := host.ReadProcess(c.pid); p.IsWaitingForDisk {
		c.progress.DiskWrites = c.data.DataDisk().CountWrites()
	}
	return c.progress
}

func (c *Checkpointer) findProcess() int {
	children, _ := host.ListChildren(c.host.Postmaster.LastPID()) // The next call tries again.
	i := slices.IndexFunc(children, func(p host.Process) bool {
		return host.TitleHasKind(host.ReadProcessTitle(p.PID), "checkpointer")
	})
	if i < 0 {
		return 0
	}
	return children[i].PID
}
