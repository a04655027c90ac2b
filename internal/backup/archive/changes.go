package archive

import "context"

// NotifyStateChanged wakes the requests that wait for a change of the replicated state. It never blocks.
func (a *Archiver) NotifyStateChanged() {
	a.mu.Lock()
	defer a.mu.Unlock()
	close(a.changed)
	a.changed = make(chan struct{})
}

func (a *Archiver) nextChange() <-chan struct{} {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.changed
}

// contextWhile returns a context that is cancelled once isWanted returns false. isWanted is called at the start and
// after each call of NotifyStateChanged.
func (a *Archiver) contextWhile(ctx context.Context, isWanted func() bool) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		for changed := a.nextChange(); ctx.Err() == nil && isWanted(); changed = a.nextChange() {
			select {
			case <-ctx.Done():
			case <-changed:
			}
		}
	}()
	return ctx, cancel
}
