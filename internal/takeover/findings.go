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
}

// Findings lists the verdicts about one host.
type Findings []Finding

func (all *Findings) add(verdict Verdict, source Source, key, format string, args ...any) {
	*all = append(*all, Finding{verdict, source, key, fmt.Sprintf(format, args...)})
}

// sort puts the most important findings last, where a terminal shows them.
func (all Findings) sort() {
	order := []Verdict{Kept, Dropped, Changed, Refused}
	slices.SortStableFunc(all, func(a, b Finding) int {
		return cmp.Or(slices.Index(order, a.Verdict)-slices.Index(order, b.Verdict), cmp.Compare(a.Source, b.Source),
			cmp.Compare(a.Key, b.Key))
	})
}

// Err returns an error that lists the refused keys, or nil if there are none.
func (all Findings) Err() error {
	var refusals []error
	for _, f := range all {
		if f.Verdict == Refused {
			refusals = append(refusals, fmt.Errorf("%s: %s", f.Key, f.Detail))
		}
	}
	return errlist.Join(refusals...)
}
