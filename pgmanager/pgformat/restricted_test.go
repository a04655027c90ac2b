package pgformat

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestUsualValues checks that a safe value reaches PostgreSQL, and that a refused value does not.
func TestUsualValues(t *testing.T) {
	const conninfo, sockets = "citus.node_conninfo", "unix_socket_directories"
	for _, tc := range []struct {
		name, value    string
		citus, isValid bool
		want           string
	}{
		{"wal_level", "replica", false, true, "replica"},
		{"wal_level", "Hot_Standby", false, true, "replica"},
		{"wal_level", "replica", true, false, "logical"},
		{"wal_level", "minimal", false, false, "logical"},
		{"max_wal_senders", "5", false, true, "5"},
		{"max_replication_slots", "5", false, true, "5"},
		{"max_worker_processes", "8", true, true, "8"},
		{"max_prepared_transactions", "200", true, true, "200"},
		{"max_prepared_transactions", "199", true, false, "200"},
		{"cluster_name", "15/main", false, true, "15/main"},
		{"cluster_name", "walreceiver x", false, false, "n1"},
		{"synchronous_commit", "remote_apply", false, true, "remote_apply"},
		{"synchronous_commit", "remote_write", false, false, "on"},
		{"wal_receiver_status_interval", "10s", false, false, "1s"},
		{conninfo, "sslmode=require keepalives_idle=30", true, true, keepalives(1, 30) + "sslmode='require'"},
		{conninfo, "sslkey=/key", true, false, keepalives(1, 10) + "sslmode='prefer'"},
		{conninfo, "sslmode=maybe", true, false, keepalives(1, 10) + "sslmode='prefer'"},
		{sockets, `/tmp, "/run/",/a b,/tmp`, false, true, "/run, /tmp, /a b"},
		{sockets, "/tmp,.", false, false, "/run"},
		{sockets, `"/a,/b"`, false, false, "/run"},
		{sockets, strings.Repeat("/a", 50), false, false, "/run"},
	} {
		s := Settings{Name: "n1", SocketDir: "/run", Citus: tc.citus, Parameters: map[string]string{tc.name: tc.value}}
		if got, err := s.Managed()[tc.name], s.Validate(); got != tc.want || (err == nil) != tc.isValid {
			t.Errorf("%+v: got %q, %v", tc, got, err)
		}
	}
}

func TestUserValuesKeepCitusNodesIdentifiable(t *testing.T) {
	m := Settings{
		Name: "n1", Citus: true, TLS: &TLS{CAFile: "/ca"}, Security: Required, LinkGeneration: 1,
		Parameters: map[string]string{"citus.node_conninfo": "sslmode=require sslrootcert=/x", "cluster_name": "shop"},
	}.Managed()
	if got := m["citus.node_conninfo"]; got != keepalives(2, 10)+"sslmode='verify-full' sslrootcert='/ca'" {
		t.Errorf("citus.node_conninfo is %q", got)
	}
	if got := m[NodeNameSetting]; got != "n1" {
		t.Errorf("%s is %q", NodeNameSetting, got)
	}
}

// keepalives returns the beginning of citus.node_conninfo.
func keepalives(enabled, idle int) string {
	return fmt.Sprintf("keepalives='%d' keepalives_count='4' keepalives_idle='%d' keepalives_interval='5' ",
		enabled, idle)
}

func TestOnlyUnverifiedLinksNeedConsent(t *testing.T) {
	for value, needsConsent := range map[string]bool{
		"": true, "sslmode=require": true, "sslmode=verify-ca": false, "sslrootcert=/ca sslmode='verify-full'": false,
	} {
		risk := DescribeUnverifiedLinks(map[string]string{"citus.node_conninfo": value})
		require.Equal(t, needsConsent, risk != "", value)
	}
}
