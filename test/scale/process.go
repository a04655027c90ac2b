package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"matriarch/fsm"
	"matriarch/transport/pki"
)

// process is a child process that runs some of the nodes. Requests and answers are lines of JSON.
type process struct {
	cmd *exec.Cmd
	in  io.WriteCloser
	out *bufio.Scanner
}

// assignment is the first request to a child process. The child runs the nodes in the range [From, To).
type assignment struct {
	plan
	From, To int
}

type request struct {
	Do  string
	Arg json.RawMessage `json:",omitempty"`
}

type answer struct {
	Error string          `json:",omitempty"`
	Value json.RawMessage `json:",omitempty"`
}

func startProcess(p plan, from, to int) (*process, error) {
	exe, err := os.Executable()
	if err != nil {
		return nil, err
	}
	c := &process{cmd: exec.Command(exe, "-child", fmt.Sprintf("%d-%d", from+1, to))}
	c.cmd.Stderr = os.Stderr
	c.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	c.in, err = c.cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := c.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	c.out = bufio.NewScanner(out)
	c.out.Buffer(nil, 16<<20)
	if err := c.cmd.Start(); err != nil {
		return nil, err
	}
	return c, c.call("start", assignment{p, from, to}, nil)
}

func (c *process) kill() {
	_ = c.cmd.Process.Kill()
	_ = c.cmd.Wait()
}

func (c *process) call(do string, arg, into any) error {
	a, err := json.Marshal(arg)
	if err == nil {
		err = json.NewEncoder(c.in).Encode(request{do, a})
	}
	if err != nil {
		return err
	}
	if !c.out.Scan() {
		return fmt.Errorf("%s: the child process has exited", do)
	}
	var got answer
	if err := json.Unmarshal(c.out.Bytes(), &got); err != nil {
		return err
	}
	if got.Error != "" {
		return fmt.Errorf("%s: %s", do, got.Error)
	}
	if into == nil {
		return nil
	}
	return json.Unmarshal(got.Value, into)
}

// host runs the nodes of one process.
type host struct {
	assignment
	ca     *pki.CA
	ctx    context.Context //nolint:containedctx // of the process
	worlds map[fsm.GroupID]*world
	bytes  atomic.Int64
	nodes  map[fsm.NodeID]*node
	first  *node
	cache  applyCache
	gates  map[string]chan struct{} // by address; see gated

	mu     sync.Mutex
	grants map[fsm.GroupID]grant // the newest grant of each group, and when it was observed
	since  cpuSample
}

type grant struct {
	epoch fsm.Epoch
	at    time.Time
}

type heldLease struct {
	Group fsm.GroupID
	Node  fsm.NodeID
	Epoch fsm.Epoch
}

// serve answers the parent's requests until standard input is closed.
func serve(name string) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	h := &host{
		ctx: ctx, worlds: map[fsm.GroupID]*world{}, nodes: map[fsm.NodeID]*node{},
		grants: map[fsm.GroupID]grant{},
	}
	in := bufio.NewScanner(os.Stdin)
	in.Buffer(nil, 16<<20)
	for in.Scan() {
		var r request
		err := json.Unmarshal(in.Bytes(), &r)
		var v any
		if err == nil {
			v, err = h.handle(r)
		}
		var a answer
		if err != nil {
			a.Error = "nodes " + name + ": " + err.Error()
		} else {
			a.Value, err = json.Marshal(v)
			if err != nil {
				return err
			}
		}
		if err := json.NewEncoder(os.Stdout).Encode(a); err != nil {
			return err
		}
	}
	return in.Err()
}

func (h *host) handle(r request) (any, error) {
	switch r.Do {
	case "start":
		if err := json.Unmarshal(r.Arg, &h.assignment); err != nil {
			return nil, err
		}
		return nil, h.start()
	case "join":
		return nil, h.joinAll()
	case "release", "use-own-peers":
		var from int
		if err := json.Unmarshal(r.Arg, &from); err != nil {
			return nil, err
		}
		if r.Do == "use-own-peers" {
			return nil, h.useOwnPeers(from)
		}
		h.release(from)
		return nil, nil
	case "settled":
		return nil, h.awaitAllGroups(isGroupReady)
	case "collect": // Garbage collection of the shared heap stalls all nodes simultaneously, unlike on real hosts.
		runtime.GC()
		<-time.After(2 * time.Second) // Let keepalives return to their normal interval.
		return nil, nil
	case "open":
		return nil, h.awaitAllGroups(func(s *fsm.State, g fsm.GroupID) bool { return s.Groups[g].IsOpen() })
	case "renewed":
		return h.measureRenewals(), nil
	case "begin":
		h.mu.Lock()
		defer h.mu.Unlock()
		h.since = sampleCPU()
		h.bytes.Store(0)
		if h.Profile != "" {
			f, err := os.Create(filepath.Join(h.Profile, fmt.Sprintf("nodes-%d-%d.pprof", h.From+1, h.To)))
			if err != nil {
				return nil, err
			}
			return nil, pprof.StartCPUProfile(f)
		}
		return nil, nil
	case "usage":
		u := h.usage()
		pprof.StopCPUProfile()
		return u, nil
	case "holders":
		return h.holders(), nil
	case "kill":
		var which []heldLease
		if err := json.Unmarshal(r.Arg, &which); err != nil {
			return nil, err
		}
		return h.kill(which)
	case "granted":
		var which []heldLease
		if err := json.Unmarshal(r.Arg, &which); err != nil {
			return nil, err
		}
		return h.awaitGrants(which)
	}
	return nil, errors.New("unknown request " + r.Do)
}

// cpuSample is the CPU time of this process at one instant.
type cpuSample struct {
	at  time.Time
	cpu time.Duration
}

func sampleCPU() cpuSample {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return cpuSample{time.Now(), time.Duration(u.Utime.Nano() + u.Stime.Nano())}
}

// usage is the resource usage of a process since the measurement started.
type usage struct {
	CPU    float64 // ms per second
	Memory float64 // MB, resident
	Bytes  float64 // kB per second, sent and received
}

func (h *host) usage() usage {
	h.mu.Lock()
	defer h.mu.Unlock()
	t := sampleCPU()
	seconds := t.at.Sub(h.since.at).Seconds()
	u := usage{
		CPU: float64((t.cpu - h.since.cpu).Milliseconds()) / seconds, Bytes: float64(h.bytes.Load()) / 1000 / seconds,
	}
	b, _ := os.ReadFile("/proc/self/status")
	for line := range strings.SplitSeq(string(b), "\n") {
		var kb float64
		if n, _ := fmt.Sscanf(line, "VmRSS: %f kB", &kb); n == 1 {
			u.Memory = kb / 1024
		}
	}
	return u
}

// holders lists the leases of the groups in the last process that can fail over.
func (h *host) holders() (out []heldLease) {
	s := h.first.consensus.State()
	for _, id := range s.GroupIDs() {
		if g := s.Groups[id]; g.IsOpen() && int(id) > h.group(lender) && g.Sync.Target().K > 0 {
			out = append(out, heldLease{id, g.Lease.Holder, g.Epoch})
		}
	}
	return out
}

func (h *host) kill(which []heldLease) (time.Time, error) {
	at := time.Now()
	for _, w := range which {
		n := h.nodes[w.Node]
		if n == nil {
			return at, fmt.Errorf("node %s does not run in this process", w.Node)
		}
		n.powerOff()
	}
	return at, nil
}

const waitTimeout = 2 * time.Minute

// awaitGrants waits until each group has a newer lease, and returns the times of the grants.
func (h *host) awaitGrants(which []heldLease) (out []time.Time, err error) {
	deadline := time.Now().Add(waitTimeout)
	for _, w := range which {
		for {
			h.mu.Lock()
			g := h.grants[w.Group]
			h.mu.Unlock()
			if w.Epoch.Less(g.epoch) {
				out = append(out, g.at)
				h.explain(w.Group, deadline.Add(-waitTimeout), g.at)
				break
			}
			if time.Now().After(deadline) {
				return nil, fmt.Errorf("group %d has no new primary after %s", w.Group, waitTimeout)
			}
			<-time.After(time.Millisecond)
		}
	}
	return out, nil
}

// measureRenewals measures how long the primaries of this process take to renew their leases, starting now. The
// result's Lost counts the primaries that did not renew within the lease TTL.
func (h *host) measureRenewals() latencies {
	s, from := h.first.consensus.State(), time.Since(startTime)
	var waiting []*node
	for _, g := range s.Groups {
		if n := h.nodes[g.Lease.Holder]; n != nil && !n.network.dead.Load() {
			waiting = append(waiting, n)
		}
	}
	var took []time.Duration
	for ; len(waiting) > 0 && time.Since(startTime)-from < s.Cluster.Settings.TTL; <-time.After(10 * time.Millisecond) {
		waiting = slices.DeleteFunc(waiting, func(n *node) bool {
			done := time.Duration(n.renewal.Load()) > from
			if done {
				took = append(took, time.Since(startTime)-from)
			}
			return done
		})
	}
	return latencies{Lost: len(waiting), Median: percentile(took, 0.5), Max: percentile(took, 1)}
}

// explain prints the leader's decisions about a group whose grant came late.
func (h *host) explain(g fsm.GroupID, lost, granted time.Time) {
	for _, d := range h.first.leader.Decisions()[g].Past {
		if granted.Sub(lost) > 5*time.Second && d.At.After(lost) {
			fmt.Fprintf(os.Stderr, "group %d after %d ms: %s %s\n", g, d.At.Sub(lost).Milliseconds(), d.Rule, d.Reason)
		}
	}
}
