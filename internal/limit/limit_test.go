package limit

import (
	"context"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
)

func TestSource(t *testing.T) {
	for address, want := range map[string]string{
		"192.0.2.1:80":              "192.0.2.1",
		"[::ffff:192.0.2.1]:80":     "192.0.2.1",
		"[2001:db8:1:2:3:4:5:6]:80": "2001:db8:1:2::",
		"[fe80::1%eth0]:80":         "fe80::",
		"host:80":                   "host",
	} {
		if got := Source(address); got != want {
			t.Errorf("Source(%q) = %q, want %q", address, got, want)
		}
	}
}

type namedConn struct {
	name   string
	closed *[]string
}

func (c namedConn) Close() error {
	*c.closed = append(*c.closed, c.name)
	return nil
}

func TestConnsCloseTheOldestOfTheBusiestKey(t *testing.T) {
	var s Conns
	var closed []string
	for name := range strings.FieldsSeq("a1 b1 b2 b3 b4 c1 d1 e1 f1") {
		s.Add(name[:1], namedConn{name, &closed}, 3, 5)
	}
	if want := []string{"b1", "b2", "b3", "a1"}; !slices.Equal(closed, want) {
		t.Errorf("closed %v, want %v", closed, want)
	}
	if s.TryAdd("g", namedConn{"g1", &closed}, 5) {
		t.Error("TryAdd has displaced the only connection of a key")
	}
	if s.CloseAll(); s.Len() != 0 || len(s.counts) != 0 {
		t.Errorf("%d connections and %d keys remain", s.Len(), len(s.counts))
	}
}

func TestCoalescerSharesOnlyFreshResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c Coalescer[int]
		var wg sync.WaitGroup
		queries, finish := 0, make(chan struct{})
		call := func(ctx context.Context, want int) {
			got, _ := c.Do(ctx, "key", func(ctx context.Context) int {
				queries++
				if <-finish; ctx.Err() != nil {
					t.Error("a caller has cancelled a shared query")
				}
				return queries
			})
			if got != want {
				t.Errorf("got the result of query %d, want %d", got, want)
			}
		}
		impatient, cancel := context.WithCancel(t.Context())
		wg.Go(func() { call(impatient, 1) })
		synctest.Wait()
		wg.Go(func() { call(impatient, 0) })
		for range 100 {
			wg.Go(func() { call(t.Context(), 2) })
		}
		synctest.Wait()
		cancel()
		synctest.Wait()
		if queries != 1 {
			t.Errorf("%d queries run at once", queries)
		}
		close(finish)
		wg.Wait()
		if queries != 2 || len(c.next) != 0 || len(c.running.byKey) != 0 {
			t.Errorf("%d queries, %d batches, %d semaphores", queries, len(c.next), len(c.running.byKey))
		}
	})
}

func TestCommandOutputEndsAnEndlessProgram(t *testing.T) {
	out, err := CommandOutput(exec.CommandContext(t.Context(), "yes"), 1)
	if out != nil || err == nil || !strings.Contains(err.Error(), "more than 1 MB") {
		t.Errorf("%d bytes, %v", len(out), err)
	}
}
