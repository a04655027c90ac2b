package credentials

import (
	"strings"
	"testing"
)

func TestJoinLine(t *testing.T) {
	for addr, want := range map[string]string{
		"10.0.0.1:7400":  "join 10.0.0.1:7400 ",
		"[fd00::1]:7400": "join '[fd00::1]:7400' ",
	} {
		if got := (IssuedToken{Text: "t", Addr: addr}).CommandLine("join"); !strings.Contains(got, want) {
			t.Error(got)
		}
	}
}
