package monitoring

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestUses(t *testing.T) {
	got := Uses(`histogram_quantile(0.9, sum by (le) (rate(a_bucket{x="} y",name=~"n.*"}[$__rate_interval]))) ` +
		`> 5 and on (scope) b offset 5m < 1e9`)
	want := []Use{{"a_bucket", []string{"le", "name", "scope", "x"}}, {"b", []string{"le", "scope"}}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}
