package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"matriarch/internal/cli/demo/workload"
	"matriarch/internal/util/poll"
)

// scenario reproduces an incident as a fixed sequence of faults. At the start, h1 is the primary of group 0 and h4 is
// the primary of group 1.
type scenario struct {
	name, incident string
	early          bool
	faults         []fault
	maxGap         time.Duration // the longest allowed write gap, or 0 for no limit
	maxElections   int           // the most elections allowed in all groups together, or 0 for no limit
	keepsPrimary   bool          // no other node may become primary
	measured       bool          // report the outage that each kind of fault caused
}

// at returns a fault on a host. begin is relative to the start of the scenario.
func at(begin, lasts time.Duration, kind string, node int) fault {
	return fault{kind: kind, after: begin, lasts: lasts, aim: atNode, node: node, group: groupOf[node]}
}

// outageRounds returns n rounds of faults that target the current primary, alternating between the groups. Each round
// first cuts the host's network. After the cluster has recovered, it suspends the primary's agent for less than the
// lease duration. The rounds are far enough apart for a group to be allowed another early failover.
func outageRounds(n int) (out []fault) {
	for i := range n {
		begin, group := 2*time.Second+time.Duration(i)*17500*time.Millisecond, 1-i%2
		out = append(out, fault{kind: "cut node", after: begin, lasts: 7 * time.Second, aim: atPrimary, group: group},
			fault{
				kind: "stop agent", after: begin + 13*time.Second, lasts: 2 * time.Second, aim: atPrimary, group: group,
			})
	}
	return out
}

const (
	h1, h2, h3, h4, h5 = 0, 1, 2, 3, 4
	// failoverGap is the write gap of a failover on a busy machine with early failover off.
	failoverGap = 12 * time.Second
)

// scenarios are printed by `-scenario list`. docs/internals/testing.md lists the incidents that are tested elsewhere.
var scenarios = []scenario{
	{
		name: "standby-crashes-too", early: true, maxGap: failoverGap,
		incident: "GoCardless 2017-10-10: the primary's disks fail while a process of the synchronous standby " +
			"crashes, and no standby is promoted",
		faults: []fault{
			at(1*time.Second, time.Second, "kill backend", h2),
			at(1*time.Second, 15*time.Second, "kill host", h1),
			at(1*time.Second, time.Second, "kill backend", h3),
			at(1*time.Second, time.Second, "kill backend", h5),
			at(1500*time.Millisecond, 15*time.Second, "disk dies", h4),
		},
	},
	{
		name: "flapping-router", early: true,
		incident: "GoCardless 2015-07-03: the router fails repeatedly, which isolates every node",
		faults: []fault{
			at(1*time.Second, 6*time.Second, "cut all", h1),
			at(9*time.Second, 6*time.Second, "cut all", h1),
			at(17*time.Second, 6*time.Second, "cut all", h1),
		},
	},
	{
		name: "killed-while-stopping", early: true, maxGap: failoverGap,
		incident: "GitLab 2021-04-28: a shutdown takes too long and ends in SIGKILL",
		faults:   []fault{at(1*time.Second, 8*time.Second, "killed while stopping", h1)},
	},
	{
		name: "all-agents-stopped", early: true,
		incident: "GitLab 2024-09: an operator stops the HA manager on every host of the wrong cluster",
		faults:   []fault{at(1*time.Second, 10*time.Second, "stop all agents", h1)},
	},
	{
		name: "full-disks", early: true, maxElections: 15,
		incident: "GitLab staging (patroni#1732): the disk is full, and the primary restarts in a loop",
		faults: []fault{
			at(1*time.Second, 10*time.Second, "full disk", h1),
			at(1*time.Second, 10*time.Second, "full Raft disk", h4),
			at(16*time.Second, 8*time.Second, "full disk", h4),
			at(16*time.Second, 8*time.Second, "full Raft disk", h1),
			// Equal disks fill up together, and no failover can cure that.
			at(30*time.Second, 48*time.Second, "full disk", h1),
			at(30*time.Second, 48*time.Second, "full disk", h2),
			at(30*time.Second, 48*time.Second, "full disk", h3),
		},
	},
	{
		name: "slow-zone", early: true, maxGap: failoverGap,
		incident: "Datadog game day: the standbys' zone becomes slow, and then the primary fails",
		faults: []fault{
			at(1*time.Second, 20*time.Second, "slow link", h2),
			at(1*time.Second, 20*time.Second, "slow link", h3),
			at(6*time.Second, 14*time.Second, "kill host", h1),
		},
	},
	{
		name: "unheard-then-dead", early: true, maxGap: failoverGap,
		incident: "Jepsen test of CloudNativePG 2025: a primary acknowledges commits that no standby has received, " +
			"and they are lost when it fails",
		faults: []fault{
			at(1*time.Second, 8*time.Second, "cut 5432", h1),
			at(2*time.Second, 12*time.Second, "kill host", h1),
		},
	},
	{
		name: "unfinished-clone", early: true,
		incident: "stolon#917: the primary fails while a standby is being cloned, and the empty standby is promoted",
		faults: []fault{
			at(1*time.Second, time.Second, "reinit", h2),
			at(1200*time.Millisecond, 8*time.Second, "kill host", h1),
			at(1*time.Second, time.Second, "reinit", h5),
			at(1200*time.Millisecond, 8*time.Second, "kill host", h4),
		},
	},
	{
		name: "short-stall", early: true, maxGap: 5 * time.Second, keepsPrimary: true,
		incident: "home-ops#2265 (CloudNativePG): a short network stall causes fencing and a failover",
		faults: []fault{
			at(1*time.Second, 700*time.Millisecond, "cut all", h1),
			at(4*time.Second, 700*time.Millisecond, "cut node", h1),
			at(7*time.Second, 700*time.Millisecond, "cut node", h4),
		},
	},
	{
		name: "figures", early: true, maxGap: failoverGap, measured: true,
		incident: "not a real incident: measures the outage when a primary's network is cut or its agent is " +
			"suspended for 2 s, ten times each",
		faults: outageRounds(10),
	},
	{
		name: "client-faults", early: true,
		incident: "not a real incident: long faults that stop clients, to test whether 'status --check' notices them",
		faults:   clientFaultRounds(),
	},
	{
		name: "everything-loses-power", early: false,
		incident: "not a real incident: a primary loses power and its unsynced data, and then all hosts do, twice",
		faults: []fault{
			at(1*time.Second, 2*time.Second, "power cut", h1),
			at(20*time.Second, 2*time.Second, "power cut everywhere", h1),
			at(30*time.Second, 2*time.Second, "power cut everywhere", h1),
		},
	},
}

func scenarioNamed(name string) (scenario, error) {
	i := slices.IndexFunc(scenarios, func(s scenario) bool { return s.name == name })
	if i < 0 {
		return scenario{}, fmt.Errorf("unknown scenario %q: use -scenario list to list the scenarios", name)
	}
	s := scenarios[i]
	s.faults = slices.Clone(s.faults)
	slices.SortStableFunc(s.faults, func(a, b fault) int { return cmp.Compare(a.after, b.after) })
	var last time.Duration
	for j := range s.faults {
		begin := s.faults[j].after
		s.faults[j].id, s.faults[j].after, last = j+1, begin-last, begin
	}
	return s, nil
}

// only returns the scenario with just the faults of the given kinds. Each keeps its delay from the previous fault,
// except that the first starts when the scenario's first fault would.
func (s scenario) only(kinds []string) (scenario, error) {
	for _, kind := range kinds {
		if !slices.ContainsFunc(s.faults, func(f fault) bool { return f.kind == kind }) {
			return s, fmt.Errorf("scenario %s has no fault %q", s.name, kind)
		}
	}
	first := s.faults[0].after
	s.faults = slices.DeleteFunc(slices.Clone(s.faults), func(f fault) bool { return !slices.Contains(kinds, f.kind) })
	s.faults[0].after = first
	return s, nil
}

// duration returns the time until the last fault ends.
func (s scenario) duration() (out time.Duration) {
	var begin time.Duration
	for _, f := range s.faults {
		begin += f.after
		out = max(out, begin+f.lasts)
	}
	return out
}

// outages returns the periods in which no node of the group acknowledged a sample. Each node is sampled separately, ten
// times per second.
func (s *sampler) outages() (out []workload.Gap) {
	acks := slices.SortedFunc(slices.Values(s.acks), func(a, b ack) int { return a.at.Compare(b.at) })
	for i := 1; i < len(acks); i++ {
		if took := acks[i].at.Sub(acks[i-1].at); took > 2*sampleEvery {
			out = append(out, workload.Gap{From: acks[i-1].at, Took: took})
		}
	}
	return out
}

// longestOverlap returns the length of the longest gap that overlaps the fault.
func longestOverlap(gaps []workload.Gap, s injectedFault) (worst time.Duration) {
	for _, g := range gaps {
		if g.From.Add(g.Took).After(s.at) && g.From.Before(s.at.Add(s.lasts)) {
			worst = max(worst, g.Took)
		}
	}
	return worst
}

// outageReport formats the median, minimum and maximum outage that each kind of fault caused in the affected group.
func (v *verdict) outageReport() string {
	var b strings.Builder
	type what struct {
		kind  string
		lasts time.Duration
	}
	outages, client := map[what][]time.Duration{}, map[what][]time.Duration{}
	var order []what
	for _, s := range v.injected {
		w := what{s.kind, s.lasts}
		if outages[w] == nil {
			order = append(order, w)
		}
		for _, l := range v.loads {
			if !l.viaCoordinator && l.group == s.group {
				outages[w] = append(outages[w], longestOverlap(l.sampler.outages(), s))
				client[w] = append(client[w], longestOverlap(l.numbers.Gaps(v.began, minNoticeableGap), s))
			}
		}
	}
	spread := func(all []time.Duration) string {
		slices.Sort(all)
		return fmt.Sprintf("%d ms (%d to %d)", all[len(all)/2].Milliseconds(), all[0].Milliseconds(),
			all[len(all)-1].Milliseconds())
	}
	for _, w := range order {
		fmt.Fprintf(&b, "%s for %s, %d times: no node acknowledged writes for %s, where 0 means less than %s; "+
			"a client with a timeout of %s got no response for %s\n",
			w.kind, w.lasts, len(outages[w]), spread(outages[w]), 2*sampleEvery, opTimeout, spread(client[w]))
	}
	return b.String()
}

// scenarioInjectors returns the injectors for the faults that only scenarios use.
func (n *nemesis) scenarioInjectors() map[string]injector {
	return map[string]injector{
		// The agent is asked to shut PostgreSQL down cleanly. The agent and the sentinel are killed before the shutdown
		// completes.
		"killed while stopping": func(ctx context.Context, _ fault, t int) (func() error, error) {
			n.disableRestart(t)
			all, err := processes(t)
			if err != nil {
				return nil, err
			}
			if err := signalAll(selectProcesses(all, "agent", 0), syscall.SIGINT); err != nil {
				return nil, err
			}
			poll.Sleep(ctx, 30*time.Millisecond)
			err = errors.Join(signalAll(selectProcesses(all, "agent", 0), syscall.SIGKILL),
				signalAll(selectProcesses(all, "sentinel", 0), syscall.SIGKILL))
			return func() error { n.enableRestart(t); return nil }, err
		},
		"stop all agents": func(context.Context, fault, int) (func() error, error) {
			var errs []error
			for _, node := range n.f.nodes {
				n.disableRestart(node.i)
				all, err := processes(node.i)
				errs = append(errs, err, signalAll(selectProcesses(all, "agent", 0), syscall.SIGTERM))
			}
			return func() error {
				for _, node := range n.f.nodes {
					n.enableRestart(node.i)
				}
				return nil
			}, errors.Join(errs...)
		},
	}
}

// disableRestart prevents the agent of host t from being restarted until the matching call of enableRestart.
func (n *nemesis) disableRestart(t int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.off[t]++
	n.f.nodes[t].setOff(true)
}

func (n *nemesis) enableRestart(t int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.off[t]--
	if n.off[t] == 0 {
		n.f.nodes[t].setOff(false)
	}
}

func listScenarios() string {
	var b strings.Builder
	for _, s := range scenarios {
		fmt.Fprintf(&b, "%-24s %s\n", s.name, s.incident)
	}
	return b.String()
}
