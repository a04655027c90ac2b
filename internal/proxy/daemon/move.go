package daemon

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"matriarch/fsm"
	"matriarch/internal/proxy"
	"matriarch/internal/proxy/access"
	"matriarch/internal/proxy/login"
	"matriarch/internal/proxy/session"
	"matriarch/internal/util/poll"
)

// These constants limit the requests that clients can cause. The four kinds of requests and the six kinds of
// questions together stay below maxHandlers, so they cannot delay the other messages on the link.
const (
	maxClientRequests   = 8  // of each kind
	maxQuestions        = 16 // of each kind
	maxQuestionsPerNode = 4  // of each kind, so that an unreachable node leaves room for the others
)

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

func (s *server) FetchAccessPolicy(ctx context.Context, address string) (access.Policy, error) {
	release, err := s.slots.Acquire(ctx, string(fetchPolicy), maxClientRequests)
	if err != nil {
		return access.Policy{}, err
	}
	defer release()
	return fetchPolicy.call(ctx, s.agent.Load(), address)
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

// requestProbe asks a server's agent to test its logins, at most once a second with a database and once without.
func (s *server) requestProbe(node fsm.NodeID, database string) {
	key := struct {
		node        fsm.NodeID
		hasDatabase bool
	}{node, database != ""}
	if _, isRecent := s.probeRequests.LoadOrStore(key, none{}); isRecent {
		return
	}
	go func() {
		defer s.probeRequests.Delete(key)
		ctx, cancel := context.WithTimeout(context.Background(), time.Second) //nolint:forbidigo // no caller
		defer cancel()
		q := proxy.BackendQuestion{Question: session.AskForProbe, Node: node, Database: []byte(database)}
		s.AskAboutBackend(ctx, q)
		<-ctx.Done()
	}()
}

// AskAboutBackend needs a context with a deadline, at which the agent gives up too.
func (s *server) AskAboutBackend(ctx context.Context, q proxy.BackendQuestion) (noAnswer proxy.BackendReply) {
	destination := fmt.Sprint(q.Question, " node ", q.Node)
	if q.Participant != nil {
		destination = fmt.Sprint(q.Question, " group ", *q.Participant)
	}
	releaseNode, err := s.slots.Acquire(ctx, destination, maxQuestionsPerNode)
	if err != nil {
		return noAnswer
	}
	release, err := s.slots.Acquire(ctx, string(q.Question), maxQuestions)
	if err != nil {
		releaseNode()
		return noAnswer
	}
	deadline, _ := ctx.Deadline()
	q.Timeout = time.Until(deadline)
	replies := make(chan proxy.BackendReply, 1)
	go func() { // The slots stay taken for as long as the request occupies a handler of the agent.
		defer releaseNode()
		defer release()
		reply, _ := askAboutBackend.call(context.WithoutCancel(ctx), s.agent.Load(), q) // An error is no answer.
		replies <- reply
	}()
	select {
	case reply := <-replies:
		return reply
	case <-ctx.Done():
		return noAnswer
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
