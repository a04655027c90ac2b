package cli

import (
	"strings"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/cli/clitest"
	"matriarch/internal/config"
	"matriarch/internal/identity"
)

func TestNames(t *testing.T) {
	file := clitest.NodeConfig(t)
	cfg, err := config.Load(file)
	if err == nil {
		err = identity.Dir(cfg.StateDir).SavePeers([]identity.Peer{{Name: "w", Group: 2}, {Name: "b"}, {Name: "a"}, {Name: "third", Group: fsm.NoGroup}})
	}
	if err != nil {
		t.Fatal(err)
	}
	for args, want := range map[string]string{file + " nodes": "a\nb\nthird\nw\n", file + " groups": "0\n2\n", "/nowhere nodes": "", file + " --context other nodes": ""} {
		if got := clitest.Invoke(t, nil, "", strings.Fields("names --config "+args)...); got != (clitest.Result{Out: want}) {
			t.Errorf("%s: %+v", args, got)
		}
	}
}
