// Package monitoring reads the alert rules and the dashboard in deploy/monitoring, and finds the metrics and labels
// that their queries use.
package monitoring

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
)

// dir is relative to the directory of the test, which must be two levels below the root of the repository.
const dir = "../../deploy/monitoring/"

// Alert is one Prometheus alerting rule.
type Alert struct {
	Name        string            `yaml:"alert"`
	Expr        string            `yaml:"expr"`
	For         string            `yaml:"for"`
	Labels      map[string]string `yaml:"labels"`
	Annotations map[string]string `yaml:"annotations"`
}

// Alerts reads the alerting rules from alerts.yml.
func Alerts() ([]Alert, error) {
	var file struct {
		Groups []struct {
			Name  string  `yaml:"name"`
			Rules []Alert `yaml:"rules"`
		} `yaml:"groups"`
	}
	data, err := os.ReadFile(dir + "alerts.yml")
	if err != nil {
		return nil, err
	}
	dec := yaml.NewDecoder(bytes.NewReader(data))
	dec.KnownFields(true)
	if err := dec.Decode(&file); err != nil {
		return nil, fmt.Errorf("alerts.yml: %w", err)
	}
	var out []Alert
	for _, g := range file.Groups {
		out = append(out, g.Rules...)
	}
	for _, a := range out {
		if a.For == "" || strings.HasSuffix(a.For, "d") {
			continue
		}
		if _, err := time.ParseDuration(a.For); err != nil {
			return nil, fmt.Errorf("alerts.yml: %s: %w", a.Name, err)
		}
	}
	return out, nil
}

// DashboardQueries returns all queries of the dashboard, keyed by the panel or the variable that uses them.
func DashboardQueries() (map[string]string, error) {
	data, err := os.ReadFile(dir + "dashboard.json")
	if err != nil {
		return nil, err
	}
	var file any
	if err := json.Unmarshal(data, &file); err != nil {
		return nil, fmt.Errorf("dashboard.json: %w", err)
	}
	out := map[string]string{}
	collectQueries(file, "", out)
	return out, nil
}

// collectQueries adds the queries of all panels and variables in the JSON value v to out, at any depth.
func collectQueries(v any, title string, out map[string]string) {
	switch v := v.(type) {
	case []any:
		for _, x := range v {
			collectQueries(x, title, out)
		}
	case map[string]any:
		for _, key := range []string{"title", "name"} {
			if s, ok := v[key].(string); ok {
				title = s
			}
		}
		for key, x := range v {
			switch s, ok := x.(string); {
			case ok && key == "expr":
				out[fmt.Sprintf("%s %v", title, v["refId"])] = s
			case ok && key == "definition":
				out["variable "+title] = variable.ReplaceAllString(s, "$1")
			default:
				collectQueries(x, title, out)
			}
		}
	}
}

var variable = regexp.MustCompile(`^label_values\((.*), (\w+)\)$`)

// Use is a metric that a query reads, together with the labels of that metric that the query refers to.
type Use struct {
	Metric string
	Labels []string
}

var (
	quoted   = regexp.MustCompile(`"(?:[^"\\]|\\.)*"`)
	window   = regexp.MustCompile(`\[[^\]]*\]`)
	grouping = regexp.MustCompile(`\b(by|without|on|ignoring|group_left|group_right)\s*\(([^)]*)\)`)
	word     = regexp.MustCompile(`[a-zA-Z_:][a-zA-Z0-9_:]*(\s*[({])?`)
	matcher  = regexp.MustCompile(`(\w+)\s*(?:=~|!~|!=|=)`)
)

// Uses returns the metrics in a PromQL query, with the labels by which the query selects, groups or joins. It parses
// only as much of PromQL as the alerts and the dashboard need. promtool checks the rest.
func Uses(query string) []Use {
	query = quoted.ReplaceAllString(query, `""`)
	query = window.ReplaceAllString(query, "")
	var by []string
	query = grouping.ReplaceAllStringFunc(query, func(s string) string {
		for l := range strings.SplitSeq(grouping.FindStringSubmatch(s)[2], ",") {
			by = append(by, strings.TrimSpace(l))
		}
		return " "
	})
	var out []Use
	for rest := query; ; {
		at := word.FindStringIndex(rest)
		if at == nil {
			break
		}
		name := rest[at[0]:at[1]]
		before := rest[:at[0]]
		rest = rest[at[1]:]
		switch {
		case strings.HasSuffix(name, "("),
			slices.Contains([]string{"and", "or", "unless", "bool", "offset", "Inf"}, name):
			continue
		case before != "" && before[len(before)-1] >= '0' && before[len(before)-1] <= '9': // 5m, 1e9
			continue
		}
		use := Use{Metric: strings.TrimRight(name, " {"), Labels: slices.Clone(by)}
		if strings.HasSuffix(name, "{") {
			inside, after, _ := strings.Cut(rest, "}")
			for _, m := range matcher.FindAllStringSubmatch(inside, -1) {
				use.Labels = append(use.Labels, m[1])
			}
			rest = after
		}
		slices.Sort(use.Labels)
		use.Labels = slices.Compact(use.Labels)
		out = append(out, use)
	}
	return out
}

// prometheusBuiltins lists the metrics that Prometheus itself provides, and the labels that it adds to every metric.
var prometheusBuiltins = struct {
	metrics []string
	labels  []string
}{[]string{"up"}, []string{"job", "instance"}}

// Missing returns a message for each metric or label that a query uses but that no node exports. The argument exported
// maps each metric to the label sets with which it was seen.
func Missing(query string, exported map[string][][]string) []string {
	var out []string
	uses := Uses(query)
	if len(uses) == 0 {
		out = append(out, "it reads no metric")
	}
	for _, u := range uses {
		if slices.Contains(prometheusBuiltins.metrics, u.Metric) {
			continue
		}
		seen, ok := exported[u.Metric]
		if !ok {
			out = append(out, "no node exports "+u.Metric)
			continue
		}
		for _, l := range u.Labels {
			hasLabel := func(labels []string) bool { return slices.Contains(labels, l) }
			if !slices.Contains(prometheusBuiltins.labels, l) && !slices.ContainsFunc(seen, hasLabel) {
				out = append(out, u.Metric+" has no label "+l)
			}
		}
	}
	return out
}

// ParseExported parses a node's response to /metrics, and adds the label names of each series to the given map.
func ParseExported(text string, into map[string][][]string) {
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		name, _, _ := strings.Cut(line, " ")
		name, inside, _ := strings.Cut(name, "{")
		if inside != "" {
			_, inside, _ = strings.Cut(line, "{")
			inside, _, _ = strings.CutLast(inside, "}")
		}
		var labels []string
		for _, m := range matcher.FindAllStringSubmatch(quoted.ReplaceAllString(inside, `""`), -1) {
			labels = append(labels, m[1])
		}
		into[name] = append(into[name], labels)
	}
}
