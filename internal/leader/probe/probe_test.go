package probe

import (
	"context"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestCheckPrimary checks that a primary is reported dead only if both tests fail, and never by a host that stalled
// during the probe.
func TestCheckPrimary(t *testing.T) {
	refused := func(context.Context) error { return syscall.ECONNREFUSED }
	silent := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
	stuck := func(context.Context) error { time.Sleep(probeTimeout + 2*maxStall); return context.DeadlineExceeded }
	ago := func(d time.Duration) func(context.Context) (time.Duration, bool) {
		return func(context.Context) (time.Duration, bool) { return d, true }
	}
	noReceiver := func(context.Context) (time.Duration, bool) { return 0, false }
	slowServer := func(ctx context.Context) (time.Duration, bool) { <-ctx.Done(); return 0, false }
	for _, c := range []struct {
		name            string
		port            func(context.Context) error
		receiverSilence func(context.Context) (time.Duration, bool)
		dead            bool
		text            string // part of the result's description, or of the error
		took            time.Duration
	}{
		{"answers", func(context.Context) error { return nil }, noReceiver, false, "the primary's port responds", 0},
		{
			"answers, own server slow",
			func(context.Context) error { time.Sleep(probeTimeout - 1); return nil }, slowServer, false,
			"the primary's port responds", probeTimeout - 1,
		},
		{
			"refuses, but streams",
			refused, ago(maxReceiverSilence - 1), false, "received a message from the primary 499 ms ago", 0,
		},
		{
			"refuses, last message long ago",
			refused, ago(maxReceiverSilence), true, "could not connect to the primary's port: connection refused", 0,
		},
		{
			"refuses, no walreceiver",
			refused, noReceiver, true, "could not connect to the primary's port: connection refused", 0,
		},
		{
			"refuses, own server slow",
			refused, slowServer, true, "could not connect to the primary's port: connection refused", receiverTimeout,
		},
		{"silent", silent, noReceiver, true, "the primary's port did not respond within 500 ms", probeTimeout},
		{"silent, but streams", silent, ago(0), false, "received a message from the primary 0 ms ago", probeTimeout},
		{
			"silent, last message just before the probe",
			silent, ago(probeTimeout + maxReceiverSilence - 1), false, "999 ms ago", probeTimeout,
		},
		{
			"silent, last message long ago",
			silent, ago(probeTimeout + maxReceiverSilence), true, "did not respond", probeTimeout,
		},
		{"silent, own server slow", silent, slowServer, false, "too slow", probeTimeout + receiverTimeout},
		{"this host stalled", stuck, noReceiver, false, "too slow", probeTimeout + 2*maxStall},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				p, err := checkPrimary(t.Context(), c.port, c.receiverSilence)
				took, text := time.Since(began), p.Finding.String()
				if err != nil {
					text = err.Error()
				}
				require.Equal(t, c.dead, p.Dead)
				require.Contains(t, text, c.text)
				require.Equal(t, c.took, took)
			})
		})
	}
}

// TestSecondAttemptOutlastsShortOutage checks that a primary is alive if the network recovers during the probe.
func TestSecondAttemptOutlastsShortOutage(t *testing.T) {
	for outage, wantDead := range map[time.Duration]bool{probeTimeout / 2: false, probeTimeout: true} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			port := withSecondAttempt(func(ctx context.Context) error {
				if time.Since(began) < outage { // The SYN is lost.
					<-ctx.Done()
				}
				return ctx.Err()
			})
			got, err := checkPrimary(t.Context(), port, func(context.Context) (time.Duration, bool) { return 0, false })
			require.NoError(t, err, "an outage of %s", outage)
			require.Equal(t, wantDead, got.Dead, "an outage of %s: %+v", outage, got)
		})
	}
}
