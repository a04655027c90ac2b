package obs

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"matriarch/fsm"
	"matriarch/internal/view"
)

var (
	troubleLabels = []string{"code", "grade", "group", "member"}
	trouble       = prometheus.NewDesc("matriarch_trouble", "1 for each trouble that status lists, 0 for a code without one. From the leader; no-leader from each node that has none.", troubleLabels, nil)
	troubleSince  = prometheus.NewDesc("matriarch_trouble_since_timestamp_seconds", "Unix time at which the trouble began, where that is known.", troubleLabels, nil)
)

func collectTroubles(gauge func(*prometheus.Desc, float64, ...string), all []view.Problem, leads bool) {
	codes, keys := map[string]bool{}, map[string]bool{}
	for _, t := range all {
		if keys[t.Key()] || !leads && t.Code != "no-leader" { // a series that comes twice fails the whole scrape
			continue
		}
		codes[t.Code], keys[t.Key()] = true, true
		group := ""
		if t.Group != fsm.NoGroup {
			group = strconv.Itoa(int(t.Group))
		}
		gauge(trouble, 1, t.Code, string(t.Grade), group, t.Node)
		if !t.Since.IsZero() {
			gauge(troubleSince, seconds(t.Since), t.Code, string(t.Grade), group, t.Node)
		}
	}
	for _, k := range view.ProblemKinds {
		if leads && !codes[k.Code] {
			gauge(trouble, 0, k.Code, string(k.Grade), "", "")
		}
	}
}
