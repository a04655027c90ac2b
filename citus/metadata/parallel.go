package metadata

import "sync"

// Parallel runs functions concurrently. Unlike an errgroup.Group, it keeps every error. The zero value is ready to use.
type Parallel struct {
	wg   sync.WaitGroup
	mu   sync.Mutex
	errs []error
}

// Go calls f in a new goroutine.
func (p *Parallel) Go(f func() error) {
	p.wg.Go(func() {
		if err := f(); err != nil {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.errs = append(p.errs, err)
		}
	})
}

// Wait waits for all functions that Go has started, and returns the errors of the failed ones.
func (p *Parallel) Wait() []error {
	p.wg.Wait()
	return p.errs
}
