package container

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"matriarch/internal/config"
)

const (
	firstWaitLogDelay = 3 * time.Second // Shorter waits are part of every start.
	waitLogInterval   = 15 * time.Second
	probeCacheTTL     = 500 * time.Millisecond
)

// waitTracker tracks the step of the entry point that cannot complete yet. Only one goroutine at a time may record
// waits, but any goroutine may call checkFinished.
type waitTracker struct {
	log     *slog.Logger
	step    atomic.Pointer[string] // nil once all steps have finished
	nextLog time.Time
}

func newWaitTracker(log *slog.Logger) *waitTracker {
	p := &waitTracker{log: log}
	p.step.Store(new("start"))
	return p
}

// recordWait records that a step has to be repeated, and logs the reason from time to time. The argument step
// completes the phrase "waiting to".
func (p *waitTracker) recordWait(step string, reason error) {
	if previous := p.step.Swap(&step); previous == nil || *previous != step {
		p.nextLog = time.Now().Add(firstWaitLogDelay)
	}
	if time.Now().After(p.nextLog) {
		p.log.Warn("the container is waiting", "to", step, "reason", reason)
		p.nextLog = time.Now().Add(waitLogInterval)
	}
}

func (p *waitTracker) finish() { p.step.Store(nil) }

// checkFinished returns an error that names the pending step. It omits the reason, because probes are unauthenticated.
func (p *waitTracker) checkFinished() error {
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
// exceed the agent's rate limit, and so fail the readiness probe.
func newProbeHandler(ctx context.Context, check func(context.Context) error) http.HandlerFunc {
	var (
		lock      = semaphore.NewWeighted(1)
		result    error
		checkedAt time.Time
	)
	return func(w http.ResponseWriter, r *http.Request) {
		if lock.Acquire(r.Context(), 1) != nil { // The connection was closed.
			return
		}
		if time.Since(checkedAt) > probeCacheTTL {
			result, checkedAt = check(ctx), time.Now()
		}
		err := result
		lock.Release(1)
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	}
}

// checkLive fails only if the agent hangs, because that is all that a restart of the container cures. The agent's loop
// keeps running during a clone, a rewind and crash recovery.
func (e *entryPoint) checkLive(ctx context.Context) error {
	if !e.agent.isRunning() || e.isStopping.Load() {
		return nil
	}
	if code := e.queryAgent(ctx, "/liveness"); code == 0 || code == http.StatusServiceUnavailable {
		return errors.New("the agent does not respond")
	}
	return nil
}

func (e *entryPoint) checkReady(ctx context.Context) error {
	if path := e.volume.path(noAgentFileName); !e.agent.isRunning() && exists(path) {
		return fmt.Errorf("the agent is not started while %s exists", path)
	}
	if err := e.startup.checkFinished(); err != nil {
		return err
	}
	// The generous limit on the lag keeps a bulk load from taking the proxies of all standbys out of service.
	if e.queryAgent(ctx, "/readiness?mode=write&lag=1GB") != http.StatusOK {
		return errors.New("the node is neither a primary nor a streaming standby: see 'matriarch status'")
	}
	return nil
}

// queryAgent returns the HTTP status of one of the agent's health checks, or 0 if the agent does not answer. It tries
// both HTTP and HTTPS, because an operator can change api.tls while the container runs.
func (e *entryPoint) queryAgent(ctx context.Context, path string) int {
	location := config.LocalDialAddress(e.config.Load().API.Listen) + path
	code, _, _ := getURL(ctx, "http://"+location)
	if code != http.StatusOK && code != http.StatusServiceUnavailable {
		httpsCode, _, _ := getURL(ctx, "https://"+location)
		return cmp.Or(httpsCode, code)
	}
	return code
}

// CheckReady returns an error unless the entry point of this container reports that its node is ready.
func CheckReady(ctx context.Context) error {
	return checkURL(ctx, "http://127.0.0.1:"+probePort+"/readiness")
}

const maxProbeBytes = 4 << 10

// probeTransport does not verify certificates, because it uses HTTPS only within the container.
var probeTransport = &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}

// checkURL returns an error with the response's text unless the response has the status 200.
func checkURL(ctx context.Context, url string) error {
	code, text, err := getURL(ctx, url)
	if err == nil && code != http.StatusOK {
		return errors.New(text)
	}
	return err
}

// getURL returns the status and the text of a response. The status is 0 if there is no response.
func getURL(ctx context.Context, url string) (code int, text string, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0, "", err
	}
	response, err := probeTransport.RoundTrip(request)
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, maxProbeBytes))
	return response.StatusCode, strings.TrimSpace(string(body)), err
}
