package daemon

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"matriarch/internal/proxy"
	"matriarch/internal/proxy/login"
	"matriarch/internal/proxy/session"
	"matriarch/internal/util/poll"
)

// maxClientRequests limits each kind of request that unauthenticated clients can cause. Together they stay below
// maxHandlers, so they cannot delay the other messages on the link.
const maxClientRequests = 8

func (s *server) Certificates(ctx context.Context) (c *proxy.Certificates) {
	_ = poll.Within(ctx, callTimeout, func(context.Context) (bool, error) { // A new process waits for its routes.
		s.mu.Lock()
		defer s.mu.Unlock()
		c = s.certificates
		return s.routes.Targets != nil, nil
	})
	return c
}

// useCertificates keeps the former certificates if the files were read in the middle of a renewal. The caller holds
// s.mu.
func (s *server) useCertificates(files proxy.CertificateFiles) {
	if files == s.routes.Certificates {
		return
	}
	if parsed, err := files.Parse(); err == nil || files == (proxy.CertificateFiles{}) {
		s.certificates = parsed
	}
}

// FetchVerifier retries until ctx ends, because either node's agent may be restarting.
func (s *server) FetchVerifier(ctx context.Context, r proxy.VerifierRequest) (v login.Verifier, err error) {
	for {
		release, err := s.slots.Acquire(ctx, string(fetchVerifier), maxClientRequests)
		if err != nil {
			return v, err
		}
		v, err = fetchVerifier.call(ctx, s.agent.Load(), r)
		release()
		if err == nil || !poll.Sleep(ctx, poll.Interval) {
			return v, err
		}
	}
}

func (s *server) BroadcastCancel(ctx context.Context, key []byte) bool {
	waitCtx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	release, err := s.slots.Acquire(waitCtx, string(broadcastCancel), maxClientRequests)
	if err != nil {
		return false
	}
	defer release()
	isFound, _ := broadcastCancel.call(ctx, s.agent.Load(), key) // The caller falls back to the servers.
	return isFound
}

func (s *server) AskAboutBackend(ctx context.Context, q proxy.BackendQuestion) session.Answer {
	release, err := s.slots.Acquire(ctx, string(q.Question), maxClientRequests)
	if err != nil {
		return session.NoAnswer
	}
	answers := make(chan session.Answer, 1)
	go func() { // The slot stays taken for as long as the request occupies a handler of the agent.
		defer release()
		answer, _ := askAboutBackend.call(context.WithoutCancel(ctx), s.agent.Load(), q) // An error is NoAnswer.
		answers <- answer
	}()
	select {
	case answer := <-answers:
		return answer
	case <-ctx.Done():
		return session.NoAnswer
	}
}

// Hold sends a request to all proxy processes of the node, and combines their answers.
func (s *Supervisor) Hold(ctx context.Context, r proxy.HoldRequest) (sum proxy.HoldResult, _ error) {
	processes := s.listProcesses()
	results, errs := make([]proxy.HoldResult, len(processes)), make([]error, len(processes))
	hasAnswered := make([]bool, len(processes))
	var calls sync.WaitGroup
	for i, p := range processes {
		calls.Go(func() {
			results[i], errs[i] = holdSessions.call(ctx, p.link, r)
			hasAnswered[i] = errs[i] == nil
			if errors.Is(errs[i], errLinkClosed) {
				errs[i] = nil // The process has exited.
			}
		})
	}
	calls.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.Action == proxy.Park {
		s.lastPark = parkRecord{r.Operation, processes, results}
	}
	if r.Action == proxy.ListEnded && r.Operation == s.lastPark.operation {
		results = append(results, s.lastPark.sumUnanswered(processes, hasAnswered))
	}
	if (r.Action == proxy.Inspect || r.Action == proxy.ListEnded) && s.stalled.Load() > 0 {
		errs = append(errs, errors.New("a proxy process does not answer"))
	}
	for _, result := range results {
		sum.Add(result)
	}
	return sum, errors.Join(errs...)
}

// parkRecord keeps the answers to a Park request, because a retired process exits when its last session ends.
type parkRecord struct {
	operation string
	processes []*process
	results   []proxy.HoldResult
}

// sumUnanswered returns the unmovable sessions of the recorded processes that have not answered a later request.
func (r parkRecord) sumUnanswered(asked []*process, hasAnswered []bool) (sum proxy.HoldResult) {
	for i, p := range r.processes {
		at := slices.IndexFunc(asked, func(other *process) bool { return other.socket == p.socket })
		if at < 0 || !hasAnswered[at] {
			sum.Add(r.results[i])
		}
	}
	return sum
}

// Cancel offers a cancel key to all proxy processes of the node, and reports whether one of them has the session.
func (s *Supervisor) Cancel(ctx context.Context, key []byte) (bool, error) {
	for _, p := range s.listProcesses() {
		if isFound, _ := cancelQuery.call(ctx, p.link, key); isFound {
			return true, nil
		}
	}
	return false, nil
}

// ListSessions returns the sessions of all proxy processes of the node.
func (s *Supervisor) ListSessions(ctx context.Context) (all proxy.SessionList, _ error) {
	for _, p := range s.listProcesses() {
		list, err := listSessions.call(ctx, p.link, none{})
		if err != nil && !errors.Is(err, errLinkClosed) {
			return all, err
		}
		all.Add(list.Sessions...)
		all.Unlisted += list.Unlisted
	}
	return all, nil
}
