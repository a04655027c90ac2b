package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

// milestones are the log lines that mark the steps of a failover, in order. The earliest match on any node is used,
// which is valid because all nodes share one clock.
var milestones = []struct {
	name string
	line *regexp.Regexp
}{
	{"last process gone", regexp.MustCompile(`msg="PostgreSQL exited"`)},
	{"Raft leader elected", regexp.MustCompile(`"msg":"this node is the Raft leader"`)},
	{"keepalive missed", regexp.MustCompile(`"rule":"C135"`)},
	{"lease ended", regexp.MustCompile(`"rule":"C300"`)},
	{"standbys recruited", regexp.MustCompile(`"rule":"C400"`)},
	{"lease granted", regexp.MustCompile(`"rule":"R200"`)},
	{"promotion ordered", regexp.MustCompile(`msg="promotion requested"`)},
	{"recovery ended", regexp.MustCompile(`msg="PostgreSQL is now a primary"`)},
	{"timeline recorded", regexp.MustCompile(`"event":"promoted"`)},
	{"standbys admitted", regexp.MustCompile(`"rule":"R220"`)},
	{"open", regexp.MustCompile(`"event":"(failover|opened)"`)},
}

var logTime = regexp.MustCompile(`\d{4}-\d\d-\d\dT[^" ]+`)

// findMilestones returns how many milliseconds after from each milestone was logged. It omits those that were logged
// after the final milestone, or not at all.
func findMilestones(log string, from time.Time) (out []step) {
	first := map[string]float64{}
	for line := range strings.Lines(log) {
		at, err := time.Parse(time.RFC3339Nano, logTime.FindString(line[:min(len(line), 60)]))
		if err != nil || at.Before(from) {
			continue
		}
		for _, m := range milestones {
			if was, seen := first[m.name]; (!seen || ms(at.Sub(from)) < was) && m.line.MatchString(line) {
				first[m.name] = ms(at.Sub(from))
			}
		}
	}
	if gone, seen := first["last process gone"]; seen && gone < first["lease ended"] {
		delete(first, "keepalive missed") // the agent is alive, so the probe was for another group
	}
	for _, m := range milestones {
		if at, seen := first[m.name]; seen && at <= first["open"] {
			out = append(out, step{m.name, at})
		}
	}
	return out
}

// failoverMilestones reads the milestones of the failure at time from out of the agent and sentinel logs.
func (m *matriarch) failoverMilestones(from time.Time) ([]step, error) {
	var all strings.Builder
	for _, agent := range m.logs() {
		for _, file := range []string{agent, filepath.Join(filepath.Dir(agent), "state", "sentinel.log")} {
			b, err := os.ReadFile(file)
			if err != nil {
				return nil, fmt.Errorf("read the log: %w", err)
			}
			all.Write(b)
		}
	}
	return findMilestones(all.String(), from), nil
}
