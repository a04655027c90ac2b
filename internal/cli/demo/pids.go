package demo

import (
	"path/filepath"
	"slices"

	"matriarch/internal/cli/demo/process"
)

// Pids contains the process IDs of one node. An ID is 0 if that process is not running.
type Pids struct {
	Agent      int `json:"agent"`
	Sentinel   int `json:"sentinel"`
	Postmaster int `json:"postmaster"`
}

// findPids finds the node's processes in a list of all processes. It recognizes the agent and the sentinel by their
// command lines, and the postmaster by its working directory.
func (n Node) findPids(all []process.Process) Pids {
	var out Pids
	var postgres []process.Process
	for _, p := range all {
		switch {
		case len(p.Args) > 3 && p.Args[1] == "run" && slices.Contains(p.Args, n.configFile()):
			out.Agent = p.PID
		case len(p.Args) > 3 && p.Args[1] == "sentinel" && slices.Contains(p.Args, n.sentinelSocket()):
			out.Sentinel = p.PID
		// Check the program's name too, because an archive_command also runs in the data directory.
		case p.Cwd == n.dataDir() && len(p.Args) > 0 && filepath.Base(p.Args[0]) == "postgres":
			postgres = append(postgres, p)
		}
	}
	for _, p := range postgres { // The postmaster's parent is not a PostgreSQL process.
		if !slices.ContainsFunc(postgres, func(o process.Process) bool { return o.PID == p.Parent }) {
			out.Postmaster = p.PID
		}
	}
	return out
}

// filterProcesses returns the node's processes: its agent, sentinel and proxies, the processes whose working directory
// is its data directory, and all of their descendants.
func (n Node) filterProcesses(all []process.Process) []process.Process {
	ids := n.findPids(all)
	in := map[int]bool{}
	for _, p := range all {
		if p.PID == ids.Agent || p.PID == ids.Sentinel || n.isProxy(p) || p.Cwd == n.dataDir() {
			in[p.PID] = true
		}
	}
	for grew := true; grew; {
		grew = false
		for _, p := range all {
			if !in[p.PID] && in[p.Parent] {
				in[p.PID], grew = true, true
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(p process.Process) bool { return !in[p.PID] })
}

func (n Node) isProxy(p process.Process) bool {
	return len(p.Args) > 3 && p.Args[1] == "proxy" && p.Args[3] == filepath.Join(n.stateDir(), "proxy")
}

// killAll kills the node's processes until none is left.
func (n Node) killAll() error { return process.KillAll(n.currentProcesses) }

// listProcesses lists all processes of this machine.
func listProcesses() ([]process.Process, error) {
	return process.List(func(process.Process) bool { return true })
}

// currentPids returns the IDs of the node's running agent, sentinel and postmaster.
func (n Node) currentPids() (Pids, error) {
	all, err := listProcesses()
	return n.findPids(all), err
}

// currentProcesses lists all of the node's processes that are running now.
func (n Node) currentProcesses() ([]process.Process, error) {
	all, err := listProcesses()
	return n.filterProcesses(all), err
}
