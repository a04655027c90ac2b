package takeover

import (
	"cmp"
	"fmt"
	"slices"

	"matriarch/internal/util/errlist"
)

// Verdict says what the takeover does with a key or a parameter.
type Verdict string

// These are the verdicts.
const (
	Kept    Verdict = "kept"
	Changed Verdict = "changed"
	Dropped Verdict = "dropped"
	ToDo    Verdict = "todo"    // Something around Patroni may break unless the operator acts.
	Refused Verdict = "refused" // The takeover does not begin.
)

// Source says where a key or a parameter is set.
type Source string

// These are the sources.
const (
	LocalFile     Source = "file"    // Patroni's configuration file or environment
	DynamicConfig Source = "dynamic" // the configuration in Patroni's store
	Parameter     Source = "server"  // a parameter, a replication slot or another object of PostgreSQL
)

// Finding is the verdict about one key or parameter. It never contains a password.
type Finding struct {
	Verdict Verdict `json:"verdict"`
	Source  Source  `json:"source"`
	Key     string  `json:"key"`
	Detail  string  `json:"detail,omitempty"`
	Values  string  `json:"values,omitempty"` // the present and the future value of a changed parameter
}

// Findings lists the verdicts about one host.
type Findings []Finding

func (all *Findings) add(verdict Verdict, source Source, key, format string, args ...any) {
	*all = append(*all, Finding{Verdict: verdict, Source: source, Key: key, Detail: fmt.Sprintf(format, args...)})
}

// sort puts the most important findings first. The things to do keep their order.
func (all Findings) sort() {
	order := []Verdict{Refused, ToDo, Changed, Dropped, Kept}
	slices.SortStableFunc(all, func(a, b Finding) int {
		if a.Verdict == ToDo && b.Verdict == ToDo {
			return 0
		}
		return cmp.Or(slices.Index(order, a.Verdict)-slices.Index(order, b.Verdict), cmp.Compare(a.Source, b.Source),
			cmp.Compare(a.Key, b.Key))
	})
}

// Select returns the findings that have the given verdict.
func (all Findings) Select(verdict Verdict) Findings {
	return slices.DeleteFunc(slices.Clone(all), func(f Finding) bool { return f.Verdict != verdict })
}

// Err returns an error that lists the refused keys, or nil if there are none.
func (all Findings) Err() error {
	var refusals []error
	for _, f := range all.Select(Refused) {
		refusals = append(refusals, fmt.Errorf("%s: %s", f.Key, f.Detail))
	}
	return errlist.Join(refusals...)
}
