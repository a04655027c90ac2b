package cli

import (
	"bytes"
	"testing"

	"matriarch/internal/cli/demo"
	"matriarch/internal/util/tty"
	"matriarch/test/harness/clitest"
)

func TestDemoTable(t *testing.T) {
	var b bytes.Buffer
	renderDemo(tty.Of(&b), []demo.NodeStatus{
		{
			Name: "coord-1", Postgres: "127.0.77.11:6432", API: "127.0.77.11:8008", Pids: demo.Pids{Agent: 12},
			Role: "Primary", State: "running", Dir: "/d/coord-1",
		},
	})
	clitest.Golden(t, "demo-status", b.String())
}
