package node

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager"
)

// measurePast makes a copy of the past report its progress: the size of its folders while the tool fills them, then the WAL that it has
// fetched. Where a target lies in the WAL is not known beforehand, so that counts up to the end of the archive. Call stop when the copy ends.
func (n *node) measurePast(p *pgmanager.Past, from fsm.Backup, end fsm.LSN, doing string) (stop func()) {
	unpack, stopReplay := p.Unpack, func() {}
	p.Unpack = func(ctx context.Context, dir, wal string, spaces map[string]string) error {
		du := slices.AppendSeq([]string{"du", "-sbc", dir}, maps.Values(spaces))
		restored, replayed := n.measured(doing+"restoring backup"), n.measured(doing+"replaying WAL")
		stopUnpack := meanwhile(ctx, func(ctx context.Context) {
			out, _ := n.pg.RunProgram(ctx, du, nil, func(string) {}) // it complains of files that the tool renames
			if words := strings.Fields(string(out)); len(words) >= 2 {
				if size, err := strconv.ParseInt(words[len(words)-2], 10, 64); err == nil {
					restored(size, from.Size)
				}
			}
		})
		err := unpack(ctx, dir, wal, spaces)
		stopUnpack()
		n.archive.Fetched()
		at := from.Start
		stopReplay = meanwhile(ctx, func(context.Context) {
			at = max(at, n.archive.Fetched())
			replayed(int64(at-from.Start), int64(max(end, at)-from.Start))
		})
		return err
	}
	return func() { stopReplay() }
}

// meanwhile calls look every second until stop has returned; less often if looking takes long, as it does with many files.
func meanwhile(ctx context.Context, look func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for ctx.Err() == nil {
			began := time.Now()
			look(ctx)
			select {
			case <-ctx.Done():
			case <-time.After(time.Second + 10*time.Since(began)):
			}
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}
