package container

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/internal/config"
)

const (
	firstWaitLogDelay = 3 * time.Second // Shorter waits are part of every start.
	waitLogInterval   = 15 * time.Second
)

// pendingSteps tracks the step of the entry point that cannot complete yet. Only one goroutine at a time may record
// waits, but any goroutine may call checkFinished.
type pendingSteps struct {
	log     *slog.Logger
	step    atomic.Pointer[string] // nil once all steps have finished
	nextLog time.Time
}

func newPendingSteps(log *slog.Logger) *pendingSteps {
	p := &pendingSteps{log: log}
	p.step.Store(new("start"))
	return p
}

// recordWait records that a step has to be repeated, and logs the reason from time to time. The argument step
// completes the phrase "waiting to".
func (p *pendingSteps) recordWait(step string, reason error) {
	if previous := p.step.Swap(&step); previous == nil || *previous != step {
		p.nextLog = time.Now().Add(firstWaitLogDelay)
	}
	if time.Now().After(p.nextLog) {
		p.log.Warn("the container is waiting", "to", step, "reason", reason)
		p.nextLog = time.Now().Add(waitLogInterval)
	}
}

func (p *pendingSteps) finish() { p.step.Store(nil) }

// checkFinished returns an error that names the pending step. It omits the reason, because probes are unauthenticated.
func (p *pendingSteps) checkFinished() error {
	if step := p.step.Load(); step != nil {
		return fmt.Errorf("waiting to %s: see the container's log", *step)
	}
	return nil
}

// serveProbes serves /liveness and /readiness on l until ctx ends. Unlike the agent's paths of the same names, they
// also answer while the container waits for its peers.
func (e *entryPoint) serveProbes(ctx context.Context, l net.Listener) error {
	routes := http.NewServeMux()
	routes.Handle("GET /liveness", newProbeHandler(ctx, e.checkLive))
	routes.Handle("GET /readiness", newProbeHandler(ctx, e.checkReady))
	server := &http.Server{
		Handler: routes, ReadTimeout: requestTimeout, WriteTimeout: 2 * requestTimeout, MaxHeaderBytes: maxProbeBytes,
	}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	return server.Serve(l)
}

// newProbeHandler returns a handler that reuses the result of check for a moment. A flood of requests could otherwise
// exceed the agent's rate limit, fail the liveness probe, and so get the container killed.
func newProbeHandler(ctx context.Context, check func(context.Context) error) http.HandlerFunc {
	var (
		mu        sync.Mutex
		result    error
		checkedAt time.Time
	)
	return func(w http.ResponseWriter, _ *http.Request) {
		mu.Lock()
		if time.Since(checkedAt) > retryInterval {
			result, checkedAt = check(ctx), time.Now()
		}
		err := result
		mu.Unlock()
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	}
}

// checkLive fails only if the agent hangs, because that is all that a restart of the container cures. The agent's loop
// keeps running during a clone, a rewind and crash recovery.
func (e *entryPoint) checkLive(ctx context.Context) error {
	if e.agent.isRunning() && !e.isStopping.Load() && !e.passesAgentCheck(ctx, "/liveness") {
		return errors.New("the agent does not respond")
	}
	return nil
}

func (e *entryPoint) checkReady(ctx context.Context) error {
	if err := e.steps.checkFinished(); err != nil {
		return err
	}
	// A standby is judged by the WAL that it has received, so that a long query does not take its proxy out of service.
	if !e.passesAgentCheck(ctx, "/readiness?mode=write") {
		return errors.New("the node is neither a primary nor a streaming standby: see 'matriarch status'")
	}
	return nil
}

// passesAgentCheck reports whether a health check of the agent passes. It tries both HTTP and HTTPS, because an
// operator can change api.tls while the container runs.
func (e *entryPoint) passesAgentCheck(ctx context.Context, path string) bool {
	location := config.LocalDialAddress(e.config.Load().API.Listen) + path
	return getLocalURL(ctx, "http://"+location) == nil || getLocalURL(ctx, "https://"+location) == nil
}

// CheckReady returns an error unless the entry point of this container reports that its node is ready.
func CheckReady(ctx context.Context) error {
	return getLocalURL(ctx, "http://127.0.0.1:"+probePort+"/readiness")
}

const maxProbeBytes = 4 << 10

// loopbackTransport does not verify certificates, because it connects only within the container and sends no secret.
var loopbackTransport = &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}

// getLocalURL returns an error with the response's text unless the response has the status 200.
func getLocalURL(ctx context.Context, url string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	response, err := loopbackTransport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusOK {
		return nil
	}
	text, _ := io.ReadAll(io.LimitReader(response.Body, maxProbeBytes))
	return errors.New(strings.TrimSpace(string(text)))
}
