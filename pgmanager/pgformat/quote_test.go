package pgformat

import "testing"

func TestQuoteLiteral(t *testing.T) {
	for in, want := range map[string]string{"a": "'a'", "o'b": "'o''b'", `a\b`: ` E'a\\b'`} {
		if got := QuoteLiteral(in); got != want {
			t.Errorf("%q: %s", in, got)
		}
	}
	if got := PassfileLine(`a:b`, `c\d`); got != `*:*:*:a\:b:c\\d`+"\n" {
		t.Errorf("%q", got)
	}
}
