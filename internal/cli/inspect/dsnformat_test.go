package inspect

import (
	"strings"
	"testing"

	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestDSNFormats(t *testing.T) {
	t.Setenv("PGSSLMODE", "")
	f := clitest.NewFake()
	n := f.Leader.State.Nodes[viewtest.Work1]
	n.Postgres = "[fd00::4]:5433"
	f.Leader.State.Nodes[n.ID] = n
	const base = "postgresql://10.0.0.5:5432,[fd00::4]:5433/a%20b%2B%2F%3F%40%25%C3%A4?"
	for flags, want := range map[string]string{
		"uri --group 1": base + "connect_timeout=2&keepalives_count=4&keepalives_idle=1&keepalives_interval=1" +
			"&sslmode=require&target_session_attrs=read-write&tcp_user_timeout=5000\n",
		"jdbc --group 1": "jdbc:" + base +
			"connectTimeout=2&socketTimeout=7&sslmode=require&targetServerType=primary&tcpKeepAlive=true\n",
		"jdbc --standby":      "targetServerType=preferSecondary&",
		"jdbc --node work1-1": "targetServerType=any&",
		"uri --output json":   `"url": "postgresql://`,
	} {
		args := append(strings.Fields("dsn --format "+flags), "a b+/?@%ä")
		if got := clitest.Invoke(t, f, "", args...); !strings.Contains(got.Out, want) {
			t.Errorf("%s: %+v\nwant %s", flags, got, want)
		}
	}
	if got := clitest.Invoke(t, f, "", "dsn", "--format", "odbc"); got.Code != 2 {
		t.Errorf("an unknown format: %+v", got)
	}
}
