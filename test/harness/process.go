package harness

import (
	"slices"
	"strings"

	"matriarch/internal/cli/demo/process"
)

// Below returns a filter for the processes whose working directory or command line refers to dir or a path below it.
func Below(dir string) func(process.Process) bool {
	return func(p process.Process) bool {
		return p.Cwd == dir || strings.HasPrefix(p.Cwd, dir+"/") ||
			slices.ContainsFunc(p.Args, func(arg string) bool { return mentionsDir(arg, dir) })
	}
}

// mentionsDir reports whether arg contains dir as a whole path, so that n1 does not match n10.
func mentionsDir(arg, dir string) bool {
	for {
		_, rest, found := strings.Cut(arg, dir)
		if !found {
			return false
		}
		if rest == "" || strings.ContainsAny(rest[:1], "/ .") {
			return true
		}
		arg = rest
	}
}

// Postmaster returns the PID of the process that is the parent of the server's other processes, or 0 if there is none.
func Postmaster(server []process.Process) int {
	for _, p := range server {
		if !slices.ContainsFunc(server, func(o process.Process) bool { return o.PID == p.Parent }) {
			return p.PID
		}
	}
	return 0
}
