package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"matriarch/transport/pki"
)

const (
	clusterID = "0c0c0c0c-0000-4000-8000-00000000005c"
	voters    = 5  // nodes 1 to 5, each alone in its group
	rackSize  = 50 // the number of primaries that fail simultaneously
)

// results holds the measurements for one cluster size.
type results struct {
	Nodes   int       `json:"nodes"`
	Groups  int       `json:"groups"`
	CPU     float64   `json:"leader_cpu_ms_per_s"`
	Memory  float64   `json:"leader_memory_mb"`
	Bytes   float64   `json:"leader_kb_per_s"`
	Node    float64   `json:"node_cpu_ms_per_s"` // the average of the non-voters that are measured
	One     float64   `json:"grant_after_one_ms"`
	Many    latencies `json:"grant_after_many_ms"`
	Renewed latencies `json:"renewed_after_leader_ms"`
	Load    string    `json:"load"`
}

type latencies struct {
	Lost   int     `json:"lost"`
	Median float64 `json:"median"`
	Max    float64 `json:"max"`
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "scale:", err)
		os.Exit(1) //nolint:forbidigo // a program's main
	}
}

func run() error {
	sizes := flag.String("nodes", "100,300,1000", "comma-separated cluster sizes, measured sequentially")
	out := flag.String("out", "scale-out", "directory for results.json")
	window := flag.Duration("window", 30*time.Second, "how long to measure the idle cluster")
	profile := flag.String("profile", "", "directory for CPU profiles of the idle cluster")
	child := flag.String("child", "", "internal: run as a child process")
	flag.Parse()
	if *child != "" {
		return serve(*child)
	}
	var all []results
	for s := range strings.SplitSeq(*sizes, ",") {
		n, err := strconv.Atoi(strings.TrimSpace(s))
		if err != nil || n < 2*voters {
			return fmt.Errorf("-nodes %q: want comma-separated numbers of at least %d", *sizes, 2*voters)
		}
		f, err := measure(n, *window, *profile)
		if err != nil {
			return fmt.Errorf("%d nodes: %w", n, err)
		}
		all = append(all, f)
		printResults(os.Stdout, all)
	}
	if err := os.MkdirAll(*out, 0o755); err != nil {
		return err
	}
	b, err := json.MarshalIndent(all, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(*out, "results.json"), append(b, '\n'), 0o644)
}

func printResults(w *os.File, all []results) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(t, "nodes\tgroups\tleader: CPU\tmemory\ttraffic\tother node: CPU\t"+
		"grant after one failure\tafter many: median\tlongest\t"+
		"leader lost, leases renewed: median\tlast\texpired\t")
	for _, f := range all {
		fmt.Fprintf(t, "%d\t%d\t%.1f ms/s\t%.0f MB\t%.0f kB/s\t", f.Nodes, f.Groups, f.CPU, f.Memory, f.Bytes)
		fmt.Fprintf(t, "%.1f ms/s\t", f.Node)
		fmt.Fprintf(t, "%.0f ms\t%d: %.0f ms\t%.0f ms\t", f.One, f.Many.Lost, f.Many.Median, f.Many.Max)
		fmt.Fprintf(t, "%.0f ms\t%.0f ms\t%d\t\n", f.Renewed.Median, f.Renewed.Max, f.Renewed.Lost)
	}
	_ = t.Flush()
}

// measure creates a cluster of n nodes and measures it while idle, after the failure of one primary, after the failure
// of a rack, and after the failure of the Raft leader.
func measure(n int, window time.Duration, profile string) (f results, err error) {
	dir, err := os.MkdirTemp("", "matriarch-scale-")
	if err != nil {
		return f, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	memory, err := os.MkdirTemp("/dev/shm", "matriarch-scale-")
	if err != nil {
		return f, err
	}
	defer func() { _ = os.RemoveAll(memory) }()
	ca, err := pki.NewCA(clusterID, time.Now())
	if err != nil {
		return f, err
	}
	key, err := ca.KeyPEM()
	if err != nil {
		return f, err
	}
	p := plan{Nodes: n, Dir: dir, Memory: memory, Cert: ca.CertPEM(), Key: key, Profile: profile}
	f = results{Nodes: n, Groups: p.groups()}
	leader, err := startProcess(p, 0, 1)
	if err != nil {
		return f, err
	}
	defer leader.kill()
	if err := leader.call("join", nil, nil); err != nil {
		return f, err
	}
	otherVoters, err := startProcess(p, 1, voters)
	if err != nil {
		return f, err
	}
	defer otherVoters.kill()
	nonVoters, err := startProcess(p, voters, lender)
	if err != nil {
		return f, err
	}
	defer nonVoters.kill()
	rest, err := startProcess(p, lender, n)
	if err != nil {
		return f, err
	}
	defer rest.kill()
	if err := warmUp(leader, rest, n); err != nil {
		return f, err
	}

	var at, others usage
	err = errors.Join(nonVoters.call("begin", nil, nil), rest.call("begin", nil, nil), leader.call("begin", nil, nil))
	if err != nil {
		return f, err
	}
	<-time.After(window)
	err = errors.Join(
		leader.call("usage", nil, &at),
		nonVoters.call("usage", nil, &others),
		rest.call("usage", nil, nil),
	)
	if err != nil {
		return f, err
	}
	f.CPU, f.Memory, f.Bytes, f.Node = at.CPU, at.Memory, at.Bytes, others.CPU/2
	if b, err := os.ReadFile("/proc/loadavg"); err == nil {
		f.Load, _, _ = strings.Cut(string(b), " ")
	}
	one, err := failPrimaries(leader, rest, 1)
	if err != nil {
		return f, err
	}
	f.One = one.Median
	f.Many, err = failPrimaries(leader, rest, rackSize)
	if err != nil {
		return f, err
	}
	if err := errors.Join(leader.call("open", nil, nil), rest.call("collect", nil, nil)); err != nil {
		return f, err
	}
	leader.kill()
	err = rest.call("renewed", nil, &f.Renewed)
	return f, err
}

// warmUp returns when all groups are open and every node runs on its own Raft peer.
func warmUp(leader, rest *process, n int) error {
	if err := leader.call("settled", nil, nil); err != nil {
		return err
	}
	for from := lender + 1; from < n; from += snapshotBatch {
		fmt.Fprintf(os.Stderr, "%d of %d nodes are ready\r", from, n)
		if err := errors.Join(leader.call("release", from, nil), rest.call("use-own-peers", from, nil)); err != nil {
			return err
		}
	}
	fmt.Fprintln(os.Stderr)
	return leader.call("settled", nil, nil)
}

// failPrimaries powers off up to most primaries simultaneously, and measures the time until each group has granted a
// new lease.
func failPrimaries(leader, rest *process, most int) (latencies, error) {
	var held []heldLease
	if err := errors.Join(rest.call("collect", nil, nil), leader.call("holders", nil, &held)); err != nil {
		return latencies{}, err
	}
	held = held[:min(most, len(held))]
	var at time.Time
	if err := rest.call("kill", held, &at); err != nil {
		return latencies{}, err
	}
	var again []time.Time
	if err := leader.call("granted", held, &again); err != nil {
		return latencies{}, err
	}
	slices.SortFunc(again, time.Time.Compare)
	ms := func(t time.Time) float64 { return float64(t.Sub(at)) / float64(time.Millisecond) }
	return latencies{Lost: len(held), Median: ms(again[len(again)/2]), Max: ms(again[len(again)-1])}, nil
}

// plan describes the cluster to every child process.
type plan struct {
	Nodes     int
	Dir       string // the directory for the voters' Raft logs
	Memory    string // a tmpfs directory for the other Raft logs, which would otherwise compete for one disk
	Profile   string // the directory for CPU profiles, or empty
	Cert, Key []byte
}

// group returns the group of node i. Each voter is alone in its group, and the other groups have two nodes.
func (plan) group(i int) int {
	if i < voters {
		return i
	}
	return voters + (i-voters)/2
}

func (p plan) groups() int { return p.group(p.Nodes-1) + 1 }

func percentile(of []time.Duration, p float64) float64 {
	if len(of) == 0 {
		return 0
	}
	s := slices.Clone(of)
	slices.SortFunc(s, cmp.Compare[time.Duration])
	return float64(s[min(int(p*float64(len(s))), len(s)-1)]) / float64(time.Millisecond)
}
