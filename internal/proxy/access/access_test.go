package access

import (
	"context"
	"encoding/json"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

var clientAddress, proxyAddress = netip.MustParseAddr("192.0.2.7"), netip.MustParseAddr("10.0.0.5")

// resolver knows the client as client.example, which also has the name alias.example.
type resolver struct{}

func (resolver) LookupNetIP(_ context.Context, _, host string) ([]netip.Addr, error) {
	if host == "client.example" || host == "alias.example" {
		return []netip.Addr{clientAddress}, nil
	}
	return nil, &net.DNSError{IsNotFound: host != "timeout.example"}
}

func (resolver) LookupAddr(context.Context, string) ([]string, error) {
	return []string{"Client.example."}, nil
}

// buildPolicy converts lines that are separated by "; ", and passes the result through JSON as an agent does.
func buildPolicy(t *testing.T, text string) (p Policy) {
	var lines []fsm.AuthLine
	for line := range strings.SplitSeq(strings.ReplaceAll(text, "default", "host all all all scram-sha-256"), "; ") {
		lines = append(lines, fsm.ParseAuthLine(line))
	}
	server := Server{
		Members: map[string][]string{"staff": {"staff", "bob"}, "admins": {"admins"}}, NodeRoles: []string{"probe"},
		Interfaces: []netip.Prefix{netip.MustParsePrefix("10.0.0.5/24")}, Resolver: resolver{},
	}
	encoded, err := json.Marshal(Policy{Rules: server.BuildRules(t.Context(), lines)})
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(encoded, &p))
	return p
}

func TestCheck(t *testing.T) {
	rejected, unenforceable := ErrRejected, ErrUnenforceable
	// The first result is for bob's login to the database app, and the second for a login that TLS hides.
	for lines, want := range map[string][2]error{
		"default":                 {},
		"host all all all reject": {},
		"hostssl all probe all cert; host all probe samenet trust; default":               {},
		"hostssl all all 192.0.2.0/24 md5; hostssl all all 10.0.0.0/8 scram-sha-256":      {},
		"hostnossl all all 192.0.2.7/32 reject; default":                                  {},
		"host all all 192.0.2.7/32 trust; default":                                        {},
		"host all all 198.51.100.0/24 reject; host all all ::/0 reject; default":          {},
		"host replication all 192.0.2.0/24 reject; default":                               {},
		"hostssl all probe samehost cert; host all probe all reject; default":             {},
		"host all eve 192.0.2.7/32 cert; host all eve all reject; default":                {},
		"host all all 10.0.0.5/32 scram-sha-256; host all all samenet trust; default":     {},
		"host all all alias.example reject; host all all gone.example reject; default":    {},
		"host all all client.example md5; host all all samehost md5":                      {},
		"host sameuser all 192.0.2.0/24 md5; host sameuser all samenet md5":               {},
		"host all all 192.0.2.0/24 ldap ldapserver=a; host all all all ldap ldapserver=a": {},

		"host all all 192.0.2.7/32 reject; default":                                  {rejected, unenforceable},
		"hostnogssenc app bob,eve 192.0.2.0 255.255.255.0 reject; default":           {rejected, unenforceable},
		"hostssl all all 10.0.0.0/8 scram-sha-256":                                   {rejected, unenforceable},
		"host all all client.example reject; default":                                {rejected, unenforceable},
		"host all +staff samenet md5; host all +staff all reject; default":           {rejected, unenforceable},
		"host all +admins samenet md5; host all +admins all reject; default":         {nil, unenforceable},
		`host "all" all 192.0.2.0/24 reject; default`:                                {nil, unenforceable},
		`host all "+staff" 192.0.2.0/24 reject; default`:                             {nil, unenforceable},
		"host replication all samehost md5; default":                                 {nil, unenforceable},
		"host all all samehost trust; default":                                       {unenforceable, unenforceable},
		"host all all samehost md5; default":                                         {unenforceable, unenforceable},
		"host all all 192.0.2.0/24 scram-sha-256 clientcert=verify-ca; default":      {unenforceable, unenforceable},
		"host all all samenet ldap ldapserver=a; host all all all ldap ldapserver=b": {unenforceable, unenforceable},
		"host all all samenet ident; host all all all ident":                         {unenforceable, unenforceable},
		"host all all all ident":                                                     {unenforceable, unenforceable},
		"host all all .example reject; default":                                      {unenforceable, unenforceable},
		"host all all .example scram-sha-256":                                        {unenforceable, unenforceable},
		"host all all timeout.example reject; default":                               {unenforceable, unenforceable},
		"host all all 192.0.2 0xffffff00 reject; default":                            {unenforceable, unenforceable},
		"host all /^b 192.0.2.0/24 reject; default":                                  {unenforceable, unenforceable},
		"host all +unread 192.0.2.0/24 reject; default":                              {unenforceable, unenforceable},
		"host all b\xf6b 192.0.2.0/24 reject; default":                               {unenforceable, unenforceable},
	} {
		p, l := buildPolicy(t, lines), Login{Client: clientAddress, Proxy: proxyAddress, Encryption: TLS}
		hidden := p.Check(l)
		l.User, l.Database = "bob", "app"
		if got := [2]error{p.Check(l), hidden}; got != want {
			t.Errorf("%s: got %v, want %v", lines, got, want)
		}
	}
}

func TestCheckComparesEquivalentAddresses(t *testing.T) {
	p := buildPolicy(t, "host all all 192.0.2.7/32 reject; host all all fe80::/64 reject; host all all samenet md5; "+
		"host all all ::/0 md5")
	for client, want := range map[string]error{
		"::ffff:192.0.2.7": ErrRejected, "fe80::1%eth0": ErrRejected, "::ffff:10.0.0.9": nil, "127.0.0.1": nil,
	} {
		l := Login{Client: netip.MustParseAddr(client), Proxy: proxyAddress, User: "bob", Database: "app"}
		require.Equal(t, want, p.Check(l), client)
	}
}

// TestCheckAgreesWithTheFirstMatch compares Check with PostgreSQL's algorithm, on random rules.
func TestCheckAgreesWithTheFirstMatch(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	pick := func(values ...string) string { return values[random.IntN(len(values))] }
	strength := map[string]int{"trust": 0, "md5": 1, "scram-sha-256": 2, "reject": 3}
	for range 5000 {
		var lines []string
		for range 1 + random.IntN(5) {
			lines = append(lines, strings.Join([]string{
				"host", pick("all", "all", "a", "a,b", "replication", "all,replication"), pick("all", "a", "b", "a,b"),
				pick("all", "192.0.2.0/24", "10.0.0.0/8"), pick("trust", "md5", "scram-sha-256", "reject"),
			}, " "))
		}
		p := buildPolicy(t, strings.Join(lines, "; "))
		l := Login{Client: clientAddress, Proxy: proxyAddress}
		isHiddenAdmitted := p.Check(l) == nil
		findStrength := func(address netip.Addr) int {
			first := slices.IndexFunc(p.Rules, func(r Rule) bool {
				return r.Databases.contains(l.Database) && r.Users.contains(l.User) && r.matchAddress(address) == always
			})
			if first < 0 {
				return strength["reject"]
			}
			return strength[p.Rules[first].Method]
		}
		for _, l.User = range []string{"a", "b", "c"} {
			for _, l.Database = range []string{"a", "b", "c", PhysicalReplication} {
				isSafe := findStrength(l.Proxy) >= findStrength(l.Client)
				require.Equal(t, isSafe, p.Check(l) == nil, "%q: %+v", lines, l)
				require.True(t, isSafe || !isHiddenAdmitted, "%q: %+v, hidden", lines, l)
			}
		}
	}
}
