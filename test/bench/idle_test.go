package main

import (
	"strings"
	"testing"
	"time"

	"matriarch/internal/cli/demo"
	"matriarch/internal/cli/demo/process"
)

func TestIdleTableSeparatesPostgresFromMatriarch(t *testing.T) {
	used := sumUsage([]process.Process{
		{PID: 10, Parent: 1, CPU: 60 * time.Millisecond, ReapedCPU: 20 * time.Millisecond},
		{PID: 11, Parent: 10, CPU: 20 * time.Millisecond},
		{PID: 12, Parent: 11, CPU: 10 * time.Millisecond, ReapedCPU: 100 * time.Millisecond},
		{PID: 13, Parent: 12, CPU: 10 * time.Millisecond},
		{PID: 14, Parent: 1, CPU: time.Hour},
	}, demo.Pids{Agent: 10, Sentinel: 11, Postmaster: 12})
	var text strings.Builder
	writeIdleTable(&text, []idleNode{{"a", "primary", "voter", used}, {name: "b"}}, 10*time.Second)
	got := strings.Join(strings.Fields(text.String()), " ")
	want := "a primary voter 8.0 2.0 10.0 12.0 b 0.0 0.0 0.0 0.0 average 4.0 1.0 5.0 6.0"
	if !strings.HasSuffix(got, want) {
		t.Errorf("got %q, want the rows %q", got, want)
	}
}
