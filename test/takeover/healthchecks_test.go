package takeover

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

var (
	healthPaths = strings.Fields(`/ /primary /master /read-write /leader /standby-leader /standby_leader /replica
		/read-only /sync /synchronous /async /asynchronous /quorum /read-only-sync /read-only-synchronous
		/read-only-quorum /health /liveness /readiness`)
	healthQueries = []string{"", "?lag=1GB", "?lag=much", "?tag_disk=ssd", "?tag_disk=SSD", "?tag_nosync=true"}
	roleFields    = regexp.MustCompile(`"(sync|quorum)_standby": ?true|patroni_(\w+_standby|replica)\{.*\} 1`)
)

// describeAnswers returns the status code of each health check on a member, and the roles in /patroni and /metrics.
func (l *lab) describeAnswers(n *cluster.Node) string {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	get := func(target string) (int, string) {
		response, err := client.Get("http://" + n.API() + target)
		l.must(err)
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		l.must(err)
		return response.StatusCode, string(body)
	}
	var lines []string
	for _, path := range healthPaths {
		for _, query := range healthQueries {
			code, _ := get(path + query)
			lines = append(lines, fmt.Sprint(path+query, " ", code))
		}
	}
	for _, path := range []string{"/patroni", "/metrics"} {
		_, body := get(path)
		for _, match := range roleFields.FindAllStringSubmatch(body, -1) {
			lines = append(lines, path+" "+match[1]+match[2])
		}
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

// TestHealthChecksMatchPatroni sends the same requests to Patroni and, after the takeover, to Matriarch. The two
// standbys without special tags may swap their answers, because each manager chooses the synchronous one.
func TestHealthChecksMatchPatroni(t *testing.T) {
	full.Only(t)
	if version, _ := exec.Command(patroniProgram(), "--version").Output(); bytes.Contains(version, []byte(" 3.")) {
		t.Skip("this test needs Patroni 4: set MATRIARCH_PATRONI")
	}
	t.Parallel()
	for _, c := range []struct{ mode, role string }{
		{"false", "Standby"}, {"true", "Sync Standby"}, {"quorum", "Quorum Standby"},
	} {
		t.Run(c.mode, func(t *testing.T) {
			l := startLab(t, labOptions{
				groups: []int{0, 0, 0, 0}, dynamic: "synchronous_mode: " + c.mode + "\n",
				local: func(_ *lab, n *cluster.Node) string {
					return fmt.Sprintf("tags: {disk: ssd, nosync: %t, noloadbalance: %[1]t}", n.Name == "db3")
				},
			})
			describeAll := func() []string {
				interchangeable := []string{l.describeAnswers(l.members[1]), l.describeAnswers(l.members[3])}
				slices.Sort(interchangeable)
				return append(interchangeable, l.describeAnswers(l.members[0]), l.describeAnswers(l.members[2]))
			}
			if c.mode == "quorum" {
				l.awaitHTTP(l.members[1].API(), "/quorum")
				l.awaitHTTP(l.members[3].API(), "/quorum")
			}
			l.prepare()
			want := describeAll()
			l.begin()
			if diff := cmp.Diff(want, describeAll()); diff != "" {
				t.Errorf("Matriarch (+) answers otherwise than Patroni (-):\n%s", diff)
			}
			if list := l.run(l.members[0], "list"); !strings.Contains(list, c.role) {
				t.Errorf("list shows no %s:\n%s", c.role, list)
			}
			l.expectNoLoss()
		})
	}
}
