package config

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"matriarch/fsm"
)

// standard reports whether the default lines of pg_hba.conf are among these: those that hold without any.
func standard(hba []string) bool { return len(hba) == 0 || slices.Contains(hba, fsm.DefaultLine) }

// without are the lines that the others lack.
func without(lines, others []string) []string {
	return slices.DeleteFunc(slices.Clone(lines), func(l string) bool { return l == fsm.DefaultLine || slices.Contains(others, l) })
}

// above names the narrower scopes that have parameters of their own among those that change.
func above(s *fsm.State, scope fsm.Scope, old, next fsm.Parameters) (out []string) {
	rank := func(x fsm.Scope) int {
		return slices.Index([]string{string(fsm.EveryServer), string(fsm.AllWorkers), "group", "node", "trial"}, strings.Split(string(x), "/")[0])
	}
	for _, other := range slices.Sorted(maps.Keys(s.Cluster.Tuning.Scopes)) {
		for name := range s.Cluster.Tuning.Scopes[other].Values {
			was, had := old.Values[name]
			is, has := next.Values[name]
			if rank(other) > rank(scope) && (had != has || was != is) {
				out = append(out, fmt.Sprintf("%s for %s", name, s.ScopeName(other)))
			}
		}
	}
	return out
}

// unhide has a server judge what changes also where narrower scopes stand above it: they may go, and others may join. It returns what is not in force there.
func unhide(p *fsm.Parameters, old, next fsm.Parameters) map[string]bool {
	hidden := map[string]bool{}
	for name, v := range next.Values {
		if old.Values[name] != v && p.Values[name] != v {
			p.Values[name], hidden[name] = v, true
		}
	}
	p.HBA = append(slices.Clone(p.HBA), without(next.HBA, slices.Concat(p.HBA, old.HBA))...)
	return hidden
}

func hbaDifferences(was, is []string) []string {
	out := lineDifferences("pg_hba.conf", was, is)
	if before, now := standard(was), standard(is); before && !now {
		out = append(out, "pg_hba.conf without the default lines")
	} else if now && !before {
		out = append(out, "pg_hba.conf with the default lines")
	}
	return out
}

func lineDifferences(file string, was, is []string) (out []string) {
	for _, l := range was {
		if l != fsm.DefaultLine && !slices.Contains(is, l) {
			out = append(out, file+" without "+l)
		}
	}
	for _, l := range is {
		if l != fsm.DefaultLine && !slices.Contains(was, l) {
			out = append(out, file+" with "+l)
		}
	}
	return out
}

func shown(p fsm.Parameters, name string) string {
	if v, set := p.Values[name]; set {
		return cmp.Or(v, "''")
	}
	return "not set"
}
