package fsm

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseDatabases(t *testing.T) {
	longest := strings.Repeat("é", 31) + "x"
	for list, want := range map[string][]string{
		"":                               nil,
		" app , web ":                    {"app", "web"},
		"My-Shop,my-shop,my shop,a.b":    {"My-Shop", "my-shop", "my shop", "a.b"},
		`-x,1st,it's,a\b,host=x,$(id)`:   {"-x", "1st", "it's", `a\b`, "host=x", "$(id)"},
		"all,replication,postgresql://x": {"all", "replication", "postgresql://x"},
		`"a,b", " c " ,"""","d"",""e"`:   {"a,b", " c ", `"`, `d","e`},
		"\"app\",\"\u00a0x\"":            {"app", "\u00a0x"},
		longest:                          {longest},
	} {
		names, err := parseDatabases(list)
		require.NoError(t, err, list)
		require.Equal(t, want, names, list)
		names, err = parseDatabases(FormatDatabases(want...))
		require.NoError(t, err, list)
		require.Equal(t, want, names, list)
	}
	for list, want := range map[string]string{
		"a,": "1 to 63 bytes", `""`: "1 to 63 bytes", " ": "1 to 63 bytes", longest + "x": "1 to 63 bytes",
		`"a`: "double quote", `a"b`: "double quote", `"a"b`: "double quote", `"a"b"`: "double quote",
		"a\nb": "control characters", "a\x00": "control characters", "a\u202e": "control characters", "\xe9": "UTF-8",
		`"template1"`: "reserved", `a,"a"`: "listed twice",
	} {
		_, err := parseDatabases(list)
		require.ErrorContains(t, err, want, list)
	}
}

// A stored entry of protocol 2 must have the result that it had on a node of that protocol.
func TestUnusualDatabaseNamesNeedProtocol3(t *testing.T) {
	for _, tc := range []struct {
		from, to        []string
		isOKInProtocol2 bool
	}{
		{[]string{"app"}, []string{"app", "web"}, true},
		{[]string{"app"}, []string{"app", "My-Shop"}, false},
		{[]string{"app"}, []string{"a,b"}, false},
		{[]string{"My-Shop"}, []string{"My-Shop"}, true}, // An adoption has always stored any name.
		{[]string{"My-Shop"}, nil, true},
		{[]string{"My-Shop"}, []string{"My-Shop", "app"}, false},
		{[]string{"a,b"}, []string{"a", "b"}, false},
	} {
		for protocol, want := range map[int]bool{2: tc.isOKInProtocol2, 3: true} {
			s, _ := applyAll(t, NewState(), boot)
			s.Cluster.ActiveProtocol = protocol
			s.Cluster.Settings.Databases = tc.from
			next := with(s.Cluster.Settings, func(s *Settings) { s.Databases = tc.to })
			_, res := applyAll(t, s, s.Cluster.ReplaceSettings(next, UserAuthor("anna")))
			require.Equal(t, want, res.OK, "protocol %d, %+v: %s", protocol, tc, res.Reason)
		}
	}
	for _, list := range []string{"My-Shop", `"app"`} {
		s, _ := applyAll(t, NewState(), boot)
		s.Cluster.ActiveProtocol = 2
		s.Cluster.Takeover.Stage = TakeoverStopping
		plan := TakeoverPlan{Settings: SettingValues{"databases": list}}
		_, res := applyAll(t, s, TakeoverMove{From: TakeoverStopping, To: TakeoverAdopting, Plan: plan})
		require.Contains(t, res.Reason, "matriarch upgrade finish", list)
	}
}
