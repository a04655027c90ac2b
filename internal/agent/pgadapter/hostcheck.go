package pgadapter

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
	"matriarch/internal/local/jobwatch"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/hostcheck"
)

const (
	hostPollInterval = time.Second
	hostPollTimeout  = 30 * time.Second
	// statisticsDelay is how long after a commit PostgreSQL's statistics may begin to show it.
	statisticsDelay = 15 * time.Second
	// A host is checked again after hostRecheckAfter if WAL was written or a repair is awaited, and otherwise after
	// maxHostCheckAge.
	hostRecheckAfter = 10 * time.Second
	maxHostCheckAge  = 5 * time.Minute
	// electionCheckTimeout limits how long a check of the host delays the answer in an election.
	electionCheckTimeout = 2 * time.Second
	// firstCheckLimit is for how long a member withholds that answer while every check of its new server fails.
	firstCheckLimit = 15 * time.Second
)

// HostKeeper checks whether this host can serve the group's data. On a primary, it also records in the cluster state
// what the catalogs need from a host. It runs in its own goroutine, so it never delays the agent's main loop.
type HostKeeper struct {
	self    fsm.NodeID
	jobs    *jobwatch.Tracker
	state   func() *fsm.State
	submit  func(context.Context, fsm.Command) (fsm.Result, error)
	reader  *hostcheck.Reader
	checker *hostcheck.Checker

	observed atomic.Pointer[hostObservation] // nil while the server does not answer
	faults   atomic.Pointer[fsm.Conditions]  // the result of the last check

	isCandidate poll.Signal                    // wakes Run when a switchover has chosen this node
	earlyCheck  atomic.Pointer[candidateCheck] // the last check that has succeeded for such a switchover

	mu           sync.Mutex // It guards the next fields, and the changes of faults.
	postmaster   int        // the server of the last check
	failingSince time.Time  // when the first check of that server failed; zero once a check has succeeded

	// Only Run uses the remaining fields.
	previous  hostObservation
	writtenAt time.Time // when the server or its WAL position last changed
	reading   hostcheck.Reading
	readErr   error
	checkErr  error
	checked   []fsm.HostNeed // the needs of the last check
	checkedAt time.Time      // zero if the running server has not been checked
}

// hostObservation is the part of an observation of the server that determines what a HostKeeper does.
type hostObservation struct {
	postmaster int
	position   fsm.LSN
	openIn     fsm.Epoch // the epoch of a primary that admits clients, and otherwise zero
}

// candidateCheck identifies a check of the host that the candidate of a switchover makes before its election.
type candidateCheck struct {
	operation  string
	postmaster int
	needs      []fsm.HostNeed
}

// notify passes on an observation of the server. It never blocks.
func (k *HostKeeper) notify(g fsm.Group, c decide.Conf, o pgmanager.Observation) {
	seen := &hostObservation{postmaster: o.PID, position: max(o.InsertLSN, o.ReplayLSN)}
	if !o.Reachable {
		seen = nil
	} else if !o.InRecovery && c.Phase == decide.Open && g.Lease.Holder == k.self && g.Maintenance == nil {
		seen.openIn = g.Epoch
	}
	k.observed.Store(seen)
	if o.Reachable && k.isChosenIn(g) {
		k.isCandidate.Notify()
	}
}

// isChosenIn reports whether this node is about to be elected in a switchover. The phase Check does not count,
// because it can last for hours.
func (k *HostKeeper) isChosenIn(g fsm.Group) bool {
	op := g.Op
	return op.BlocksClients() && op.Kind == fsm.Switchover && op.To == k.self && op.Phase != fsm.Check &&
		g.Lease.Holder != k.self
}

// planCandidateCheck returns the check that a switchover needs from this node, and whether it has been made. The result
// is nil unless this node is the candidate.
func (k *HostKeeper) planCandidateCheck(g fsm.Group) (_ *candidateCheck, isDone bool) {
	if !k.isChosenIn(g) {
		return nil, false
	}
	postmaster, _ := k.checker.Sessions.Host.Postmaster.Running()
	wanted := &candidateCheck{g.Op.ID, postmaster, g.Host.Needs}
	return wanted, reflect.DeepEqual(wanted, k.earlyCheck.Load())
}

// checkAsCandidate checks the host before the election of a switchover, for which clients wait. After a failure, the
// election repeats the check.
func (k *HostKeeper) checkAsCandidate(ctx context.Context, now time.Time) {
	s := k.state()
	g := s.Groups[s.Nodes[k.self].Group]
	wanted, isDone := k.planCandidateCheck(g)
	if wanted == nil || isDone || !g.HasHolder() { // Without a holder, the election is making its own check.
		return
	}
	ctx, cancel := context.WithTimeout(ctx, electionCheckTimeout)
	defer cancel()
	if _, err := k.check(ctx, wanted.needs, now); err == nil {
		k.earlyCheck.Store(wanted)
	}
}

// Faults returns the needs that this host did not meet at its last check.
func (k *HostKeeper) Faults() fsm.Conditions {
	if faults := k.faults.Load(); faults != nil {
		return *faults
	}
	return nil
}

// Run checks the host whenever the server or the needs may have changed, until ctx ends.
func (k *HostKeeper) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-k.isCandidate:
			k.checkAsCandidate(ctx, time.Now())
		case <-time.After(poll.UntilMultiple(hostPollInterval)):
			if seen := k.observed.Load(); seen != nil {
				pollCtx, cancel := context.WithTimeout(ctx, hostPollTimeout)
				k.jobs.Record(fsm.JobHostCheck, k.update(pollCtx, *seen, time.Now()))
				cancel()
			}
		}
	}
}

// update does the work that is due. On a server that writes no WAL, that is only one check every maxHostCheckAge.
func (k *HostKeeper) update(ctx context.Context, seen hostObservation, now time.Time) error {
	s := k.state()
	g := s.Groups[s.Nodes[k.self].Group]
	// A new primary waits for one poll, so that the Raft leader is the first to enter its Citus databases.
	mayRecord := !seen.openIn.IsZero() && seen.openIn == k.previous.openIn &&
		s.Cluster.ActiveProtocol >= fsm.HostNeedsProtocol
	if seen != k.previous {
		k.writtenAt = now
	}
	if seen.postmaster != k.previous.postmaster {
		k.checkedAt = time.Time{}
	}
	k.previous = seen
	if !mayRecord {
		k.reader.Forget()
		k.reading, k.readErr = hostcheck.Reading{}, nil
	} else if !k.reading.IsCurrent || now.Sub(k.writtenAt) < statisticsDelay {
		k.reading, k.readErr = k.reader.Poll(ctx, now)
	}
	needs := g.Host.Needs
	if k.reading.IsComplete {
		needs = k.reading.Needs
	}
	if k.readErr != nil {
		needs = keepUnreadNeeds(needs, g.Host.Needs)
	}
	var sortErr error
	if mayRecord {
		needs, sortErr = k.addSortOrder(ctx, needs, g.Host.Needs, seen.openIn)
		changeID := formatChangeID(s.Cluster, g.ID, seen.openIn)
		sortErr = errors.Join(sortErr, k.setIndexOrder(ctx, needs, g.Host.Needs, changeID))
	}
	mayHaveChanged := k.writtenAt.After(k.checkedAt) || len(k.Faults()) > 0 || k.checkErr != nil
	age := now.Sub(k.checkedAt)
	if !slices.Equal(needs, k.checked) || age > maxHostCheckAge || mayHaveChanged && age > hostRecheckAfter {
		// A primary that disagreed with its own sort order could restart with the new one without consent.
		_, k.checkErr = k.check(ctx, slices.DeleteFunc(slices.Clone(needs), func(need fsm.HostNeed) bool {
			return isSortOrder(need) && !seen.openIn.IsZero()
		}), now)
		k.checked, k.checkedAt = needs, now
	}
	record := fsm.HostNeedsObserved{Group: g.ID, Epoch: seen.openIn}
	record.Host = fsm.HostNeeds{Needs: needs, PrimaryFaults: k.Faults()}
	if k.checkErr != nil {
		record.Host.PrimaryFaults = g.Host.PrimaryFaults // This check may have missed some.
	}
	if !mayRecord || !record.Changes(g) {
		return errors.Join(k.readErr, sortErr, k.checkErr)
	}
	res, err := k.submit(ctx, record)
	if err == nil {
		err = res.Err()
	}
	return errors.Join(k.readErr, sortErr, k.checkErr, err)
}

// keepUnreadNeeds returns the needs with those recorded orders, foreign servers and publishers that they omit. A
// database that could not be read may still have them.
func keepUnreadNeeds(needs, recorded []fsm.HostNeed) []fsm.HostNeed {
	needs = slices.Clone(needs)
	for _, old := range recorded {
		isKept := slices.Contains(
			[]fsm.NeedKind{fsm.NeedSortOrder, fsm.NeedIndexOrder, fsm.NeedForeignServer, fsm.NeedPublisher}, old.Kind)
		isSame := func(need fsm.HostNeed) bool { return need.Kind == old.Kind && need.Name == old.Name }
		if isKept && len(needs) < fsm.MaxHostNeeds && !slices.ContainsFunc(needs, isSame) {
			needs = append(needs, old)
		}
	}
	return needs
}

func isSortOrder(need fsm.HostNeed) bool { return need.Kind == fsm.NeedSortOrder }

// addSortOrder returns a copy of the needs with the sort order of this primary's host. It measures that only once in an
// epoch, so that an upgrade of the host changes the record only after an election. After an error, the recorded order
// remains.
func (k *HostKeeper) addSortOrder(
	ctx context.Context, needs, recorded []fsm.HostNeed, epoch fsm.Epoch,
) ([]fsm.HostNeed, error) {
	needs = slices.Clone(needs)
	i := slices.IndexFunc(needs, isSortOrder)
	if i < 0 {
		return needs, nil
	}
	if j := slices.IndexFunc(recorded, isSortOrder); j >= 0 {
		needs[i].Version, needs[i].MeasuredIn = recorded[j].Version, recorded[j].MeasuredIn
	}
	if needs[i].MeasuredIn == epoch {
		return needs, nil
	}
	order, err := k.checker.MeasureSortOrder(ctx)
	if err == nil {
		needs[i].Version, needs[i].MeasuredIn = order, epoch
	}
	return needs, err
}

func isIndexOrder(need fsm.HostNeed) bool { return need.Kind == fsm.NeedIndexOrder }

// formatChangeID identifies a change of the sort order. It names the group, because groups often have equal epochs, and
// Citus copies a confirmation from the coordinator to the workers.
func formatChangeID(c fsm.Cluster, group fsm.GroupID, epoch fsm.Epoch) string {
	return fmt.Sprintf("%.8s-%d-%s", c.ID, group, epoch)
}

// setIndexOrder enters the order of the indexes into needs, with the databases whose indexes await a rebuild.
func (k *HostKeeper) setIndexOrder(ctx context.Context, needs, recorded []fsm.HostNeed, changeID string) error {
	i, sorting := slices.IndexFunc(needs, isIndexOrder), slices.IndexFunc(needs, isSortOrder)
	if i < 0 || sorting < 0 {
		return nil
	}
	var former string
	if j := slices.IndexFunc(recorded, isIndexOrder); j >= 0 {
		former = recorded[j].Version
	}
	order, unconfirmed, err := k.reader.UpdateIndexOrder(ctx, former, needs[sorting].Version, changeID)
	needs[i].Version = order
	if len(unconfirmed) > 0 {
		needs[i].Users = message.List(unconfirmed)
	}
	return err
}

// check updates the result of Faults. A check that fails keeps the faults that were known before. If no check of the
// running server has succeeded yet, failingSince is the time of the first one.
func (k *HostKeeper) check(
	ctx context.Context, needs []fsm.HostNeed, now time.Time,
) (failingSince time.Time, err error) {
	postmaster, _ := k.checker.Sessions.Host.Postmaster.Running()
	faults, err := k.checker.Check(ctx, needs)
	k.mu.Lock()
	defer k.mu.Unlock()
	if err == nil {
		k.failingSince = time.Time{}
	} else if postmaster != k.postmaster {
		k.failingSince = now
	}
	k.postmaster = postmaster
	for _, known := range k.Faults() {
		if err != nil && !slices.Contains(faults, known) {
			faults.Add(known)
		}
	}
	k.faults.Store(&faults)
	return k.failingSince, err
}

// checkForElection returns the host's worst fault for the newest needs in the cluster state. If the check fails, an
// earlier one of the same server counts. Without one, the host may have been upgraded, so the result is an error, and
// the election asks again. The election may need this member's answer, so after firstCheckLimit it answers with what
// is known without the server. If a collation remains unchecked, the election prefers other members, and asks again.
// The candidate of a switchover repeats no check that checkAsCandidate has made.
func (k *HostKeeper) checkForElection(ctx context.Context, now time.Time) (fsm.Condition, error) {
	s := k.state()
	n := s.Nodes[k.self]
	if _, isDone := k.planCandidateCheck(s.Groups[n.Group]); isDone {
		n.Report.Conditions = k.Faults()
		return decide.WorstHostFault(s, n), nil
	}
	needs := s.Groups[n.Group].Host.Needs
	checkCtx, cancel := context.WithTimeout(ctx, electionCheckTimeout)
	defer cancel()
	failingSince, err := k.check(checkCtx, needs, now)
	n.Report.Conditions = k.Faults()
	if !failingSince.IsZero() {
		if now.Sub(failingSince) < firstCheckLimit {
			return fsm.Condition{}, fmt.Errorf("its host has not been checked since PostgreSQL started: %w", err)
		}
		n.Report.Conditions = slices.Concat(n.Report.Conditions, k.checker.CheckWithoutServer(ctx, needs))
	}
	return decide.WorstHostFault(s, n), nil
}
