package render

import (
	"bytes"
	"testing"

	"github.com/google/go-cmp/cmp"

	"matriarch/internal/proxy"
	"matriarch/internal/util/tty"
)

func TestRenderProxy(t *testing.T) {
	var b bytes.Buffer
	Proxy(tty.Of(&b), []proxy.ListenerStats{
		{
			Kind: proxy.Primary, Addr: "10.0.0.1:6433", Active: 3, Waiting: 1, Accepted: 20, RoleLost: 2,
			Cancels: 5,
			Refused: map[proxy.Reason]uint64{"no_server": 4, "limit": 1},
			Servers: []proxy.ServerStats{{Name: "c1", Addr: "10.0.0.1:5432", Sessions: 3}},
		},
		{
			Kind: proxy.Standby, Addr: "10.0.0.1:6435", Servers: []proxy.ServerStats{
				{Name: "c2", Addr: "10.0.0.2:5432", Draining: true},
			},
		},
	})
	want := `  proxy primary at 10.0.0.1:6433: 3 sessions, 1 waiting, 20 accepted, ` +
		`1 refused (limit), 4 refused (no_server), 5 cancel requests, ` +
		`2 terminated because their server changed its role
    to c1 at 10.0.0.1:5432: 3 sessions
  proxy standby at 10.0.0.1:6435: 0 sessions, 0 waiting, 0 accepted
    to c2 at 10.0.0.2:5432: 0 sessions, accepts no new sessions
`
	if diff := cmp.Diff(want, b.String()); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}
