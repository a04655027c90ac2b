package pgmanager

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

// WatchUnpack reports the size of the folders into which a tool restores a backup, until stop has returned. So it works with any tool.
func (m *Manager) WatchUnpack(ctx context.Context, dir string, spaces map[string]string, report func(size int64)) (stop func()) {
	dirs := slices.AppendSeq([]string{dir}, maps.Values(spaces))
	return Meanwhile(ctx, func(ctx context.Context) {
		if size := m.sizeOf(ctx, dirs...); ctx.Err() == nil {
			report(size)
		}
	})
}

// Meanwhile calls look every second until stop has returned; less often if looking takes long, as it does with many files.
func Meanwhile(ctx context.Context, look func(context.Context)) (stop func()) {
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
