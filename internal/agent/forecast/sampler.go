package forecast

import (
	"context"
	_ "embed"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/local/jobwatch"
	"matriarch/pgmanager"
)

const (
	sampleInterval = time.Minute
	// urgentInterval applies after a failure, and near a wraparound, when an operator is waiting for the result.
	urgentInterval = 10 * time.Second
	sampleTimeout  = 10 * time.Second
	maxSampleAge   = 5 * sampleInterval // An older sample may describe a problem that was solved.
)

//go:embed sample.sql
var sampleSQL string

// Measure takes a sample of a running primary or standby. It needs no transaction ID, and may block if a disk hangs.
func Measure(ctx context.Context, pg *pgmanager.Instance) (s Sample, err error) {
	x, m := &s.Transactions, &s.Multixacts
	if err := pg.Sessions.WithPeriodicConn(ctx, "query the age of transaction IDs", func(c *pgx.Conn) error {
		return c.QueryRow(ctx, sampleSQL).Scan(&x.Database, &x.Age, &x.FreezeMaxAge, &m.Database, &m.Age,
			&m.FreezeMaxAge, &s.Blocker.Kind, &s.Blocker.Name, &s.OldSlots, &s.SlotWALLimit)
	}); err != nil {
		return s, err
	}
	s.FreeBytes = -1
	if disks := pg.Data.Disks(); len(disks) > 0 && disks[len(disks)-1].Errno == "" { // The last disk has pg_wal.
		s.FreeBytes = disks[len(disks)-1].Free
	}
	return s, nil
}

// Sampler caches the latest sample of a server. It is safe for concurrent use.
type Sampler struct {
	PG   *pgmanager.Instance
	Jobs *jobwatch.Tracker

	mu        sync.Mutex
	latest    *Sample
	latestAt  time.Time
	isRunning bool
	nextAt    time.Time
}

// Latest returns the latest sample, or nil if no measurement has succeeded recently.
func (s *Sampler) Latest() *Sample {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.latestAt) > maxSampleAge {
		return nil
	}
	return s.latest
}

// Refresh starts a measurement in the background if one is due. The caller has just seen that the server responds.
func (s *Sampler) Refresh(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isRunning && !time.Now().Before(s.nextAt) {
		s.isRunning = true
		go s.measure(context.WithoutCancel(ctx))
	}
}

func (s *Sampler) measure(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
	defer cancel()
	sample, err := Measure(ctx, s.PG)
	s.Jobs.Record(fsm.JobForecast, err)
	s.mu.Lock()
	defer s.mu.Unlock()
	interval := sampleInterval
	if err != nil || sample.isUrgent() {
		interval = urgentInterval
	}
	if err == nil {
		s.latest, s.latestAt = &sample, time.Now()
	}
	s.isRunning, s.nextAt = false, time.Now().Add(interval)
}
