package workload

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// Ack records that a server acknowledged the insert of the number N.
type Ack struct {
	N    int64
	At   time.Time
	Host string // IP address of the server
}

// Failure records an attempt to insert a number that no server acknowledged.
type Failure struct {
	At   time.Time
	Sent bool // false if the client could not connect to any server
	Err  error
}

// Ledger records the outcome of every attempt to write a number. It is safe for concurrent use.
type Ledger struct {
	mu       sync.Mutex
	tried    int64
	acks     []Ack
	unknown  []int64 // numbers that were sent but not acknowledged
	failures []Failure
	writers  int       // running writers
	ended    time.Time // when the last writer stopped
}

// LedgerOf returns a Ledger that contains the given acknowledgements, as if its writers had stopped at the last one.
func LedgerOf(acks ...Ack) *Ledger {
	n := &Ledger{acks: acks}
	if len(acks) > 0 {
		n.ended = acks[len(acks)-1].At
	}
	return n
}

func (l *Ledger) addWriter() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writers++
}

func (l *Ledger) removeWriter() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writers, l.ended = l.writers-1, time.Now()
}

// nextNumber returns the number that a new attempt inserts.
func (l *Ledger) nextNumber() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.tried++
	return l.tried
}

// Record adds the outcome of an attempt to write a number. The argument sent is false if the client could not connect.
func (l *Ledger) Record(number int64, host string, sent bool, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil {
		l.acks = append(l.acks, Ack{number, time.Now(), host})
		return
	}
	l.failures = append(l.failures, Failure{time.Now(), sent, err})
	if sent {
		l.unknown = append(l.unknown, number)
	}
}

// Acks returns the acknowledgements so far, oldest first.
func (l *Ledger) Acks() []Ack {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.acks)
}

// Unknown returns the numbers that were sent but not acknowledged, oldest first.
func (l *Ledger) Unknown() []int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.unknown)
}

// countAcksAfter counts the acknowledged numbers that are greater than number.
func (l *Ledger) countAcksAfter(number int64) (count int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, a := range slices.Backward(l.acks) {
		if a.N <= number {
			break
		}
		count++
	}
	return count
}

// Tried returns the number of attempts that have started.
func (l *Ledger) Tried() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.tried
}

// Failures returns the unacknowledged attempts since the given time.
func (l *Ledger) Failures(since time.Time) []Failure {
	l.mu.Lock()
	defer l.mu.Unlock()
	i, _ := slices.BinarySearchFunc(l.failures, since, func(f Failure, t time.Time) int { return f.At.Compare(t) })
	return slices.Clone(l.failures[i:])
}

// LastError returns the error of the latest failed attempt, or nil if no attempt has failed.
func (l *Ledger) LastError() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.failures) == 0 {
		return nil
	}
	return l.failures[len(l.failures)-1].Err
}

// Gap is a period in which no write was acknowledged.
type Gap struct {
	From time.Time
	Took time.Duration
	Host string // the server whose acknowledgement ended the gap; empty if the gap continues
}

// Gaps returns the write outages, which are the periods without an acknowledged write. It includes only outages that
// last longer than threshold and that end after the given time. An outage that has not ended is measured until now, or
// until the last writer stopped.
func (l *Ledger) Gaps(since time.Time, threshold time.Duration) []Gap {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if l.writers == 0 {
		now = l.ended
	}
	return findGaps(l.acks, since, now, threshold)
}

func findGaps(acks []Ack, since, now time.Time, threshold time.Duration) (out []Gap) {
	i, _ := slices.BinarySearchFunc(acks, since, func(a Ack, t time.Time) int { return a.At.Compare(t) })
	last := since
	if i > 0 {
		last = acks[i-1].At
	}
	for _, a := range append(slices.Clone(acks[i:]), Ack{At: now}) {
		if took := a.At.Sub(last); took > threshold {
			out = append(out, Gap{last, took, a.Host})
		}
		last = a.At
	}
	return out
}

// LongestGap returns the longest period without an acknowledged write that ends after the given time.
func (l *Ledger) LongestGap(since time.Time) (longest Gap) {
	for _, g := range l.Gaps(since, 0) {
		if g.Took > longest.Took {
			longest = g
		}
	}
	return longest
}

// Tally is the result of comparing the acknowledged inserts with the rows that the table contains.
type Tally struct {
	Acknowledged   int `json:"acknowledged"`
	Present        int `json:"present"` // acknowledged numbers that are in the table
	Lost           int `json:"lost"`
	Unknown        int `json:"unknown"` // unacknowledged inserts, which may or may not have committed
	UnknownPresent int `json:"unknown_present"`
	Unexpected     int `json:"strange"` // numbers in the table that no writer sent

	LostNumbers       []int64 `json:"-"`
	UnexpectedNumbers []int64 `json:"-"`
}

// Tally compares the recorded inserts with the numbers that the table actually contains, which the caller passes in the
// slice present. The caller must first stop all writers.
func (l *Ledger) Tally(present []int64) Tally {
	l.mu.Lock()
	defer l.mu.Unlock()
	there := map[int64]bool{}
	for _, x := range present {
		there[x] = true
	}
	t := Tally{Acknowledged: len(l.acks), Unknown: len(l.unknown)}
	for _, a := range l.acks {
		if there[a.N] {
			t.Present++
		} else {
			t.LostNumbers = append(t.LostNumbers, a.N)
		}
		delete(there, a.N)
	}
	for _, x := range l.unknown {
		if there[x] {
			t.UnknownPresent++
		}
		delete(there, x)
	}
	slices.Sort(t.LostNumbers)
	t.UnexpectedNumbers = slices.Sorted(maps.Keys(there))
	t.Lost, t.Unexpected = len(t.LostNumbers), len(t.UnexpectedNumbers)
	return t
}
