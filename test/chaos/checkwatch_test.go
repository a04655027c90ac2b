package main

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/internal/cli/demo/workload"
)

func TestClientsFailWhileAWorkloadCommitsOnNoRoute(t *testing.T) {
	l := newLibpqLoad(routes{viaProxy: "p", viaString: "s"}.listClients()...)
	for name, seconds := range map[string][]int{
		"proxy-insert": {1, 20, 24, 28, 32, 36}, "proxy-query": {2, 24, 28}, "proxy-lock": {4, 8, 12, 16, 20},
		"string-lock": {24, 28, 32, 36},
	} {
		for _, second := range seconds {
			l.acks[name] = append(l.acks[name], workload.Ack{At: epoch.Add(time.Duration(second) * time.Second)})
		}
	}
	end := epoch.Add(40 * time.Second)
	var got []string
	for _, outage := range findClientOutages(l.listObservations(epoch, end), end) {
		got = append(got, fmt.Sprint(outage.From.Sub(epoch), " for ", outage.Took))
	}
	require.Equal(t, []string{"1s for 23s", "28s for 12s"}, got)
}

func TestDisagreementFailsACase(t *testing.T) {
	r := caseResult{system: matriarchSystem, load: &loads[0], Disagreements: []string{"the check passed"}}
	require.Equal(t, []string{"the check passed"}, r.listMisses())
}
