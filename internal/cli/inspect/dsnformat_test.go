package inspect

import (
	"net"
	"net/url"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestDSNFormats(t *testing.T) {
	t.Setenv("PGSSLMODE", "")
	f := clitest.NewFake()
	n := f.Leader.State.Nodes[viewtest.Work1]
	n.Postgres = "[fd00::4]:5433"
	f.Leader.State.Nodes[n.ID] = n
	const database = "/a%20b%2B%2F%3F%40%25%C3%A4?"
	for flags, want := range map[string]string{
		"uri --group 1": "postgresql://" + database + "connect_timeout=2&host=10.0.0.5,fd00%3A%3A4&keepalives_count=4" +
			"&keepalives_idle=1&keepalives_interval=1&port=5432,5433&sslmode=require&target_session_attrs=read-write" +
			"&tcp_user_timeout=5000\n",
		"jdbc --group 1": "jdbc:postgresql://10.0.0.5:5432,[fd00::4]:5433" + database +
			"connectTimeout=2&sslmode=require&targetServerType=primary&tcpKeepAlive=true\n",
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

func TestDSNNamesProxyPorts(t *testing.T) {
	t.Setenv("PGSSLMODE", "")
	f := clitest.NewFake()
	dsn := func(flags string) clitest.Result {
		return clitest.Invoke(t, f, "", append(strings.Fields("dsn "+flags), "app")...)
	}
	require.Contains(t, dsn("--gateway --standby").Err, "set proxy.standby.listen")
	require.Equal(t, 2, dsn("--gateway --direct").Code)

	members := f.Leader.State.Members(0)
	for _, n := range members {
		host, _, _ := net.SplitHostPort(n.Postgres)
		n.Proxy.Address, n.Proxy.StandbyAddress = host+":6433", host+":6435"
		f.Leader.State.Nodes[n.ID] = n
	}
	for flags, want := range map[string]string{
		"--gateway":                        "dbname='app' host='localhost' port='6433' sslmode='require'\n",
		"--gateway --format uri":           "postgresql://localhost:6433/app?sslmode=require\n",
		"--gateway --format uri --standby": "postgresql://localhost:6435/app?sslmode=require\n",
		"--gateway --format jdbc":          "jdbc:postgresql://localhost:6433/app?sslmode=require\n",
	} {
		require.Equal(t, want, dsn(flags).Out, flags)
	}
	for flags, port := range map[string]uint16{"": 6433, "--standby": 6435, "--standby --direct": 5432} {
		uri := strings.TrimSpace(dsn("--format uri " + flags).Out)
		parsed, err := url.Parse(uri)
		require.NoError(t, err)
		require.NotContains(t, parsed.Host, ":", "a general URL parser rejects a list of ports")
		config, err := pgconn.ParseConfig(uri)
		require.NoError(t, err)
		require.Len(t, config.Fallbacks, len(members)-1, uri)
		require.Equal(t, port, config.Fallbacks[0].Port, uri)
	}
}
