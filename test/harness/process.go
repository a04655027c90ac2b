package harness

import (
	"slices"
	"strings"

	"matriarch/internal/demo/process"
)

// Below matches processes that work in dir or name it, or something below it, in their command line.
func Below(dir string) func(process.Process) bool {
	return func(p process.Process) bool {
		return p.Cwd == dir || strings.HasPrefix(p.Cwd, dir+"/") || slices.ContainsFunc(p.Args, func(arg string) bool { return names(arg, dir) })
	}
}

// names reports whether arg contains dir as a whole path, so that n1 does not match n10.
func names(arg, dir string) bool {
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

// Postmaster returns the id of the server's process that is the parent of the others, or 0.
func Postmaster(server []process.Process) int {
	for _, p := range server {
		if !slices.ContainsFunc(server, func(o process.Process) bool { return o.PID == p.Parent }) {
			return p.PID
		}
	}
	return 0
}
