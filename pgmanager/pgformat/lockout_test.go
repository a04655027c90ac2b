package pgformat

import (
	"strings"
	"testing"

	"matriarch/fsm"
)

func TestFindLockout(t *testing.T) {
	const defaults = ";default"
	for lines, want := range map[string]bool{
		"host all all all reject" + defaults:                                     true,
		"host replication r all md5;host all all all reject" + defaults:          true,
		"host all all 10.0.0.0/8 reject;host app shop 10.1.0.0/16 md5":           true,
		"host all all 0.0.0.0/0 reject" + defaults:                               false,
		"host all guest all reject" + defaults:                                   false,
		"hostnossl all all all reject" + defaults:                                false,
		"host app shop 10.0.0.0/8 md5;host all all all reject" + defaults:        false,
		"local all all peer;host all all all reject":                             false,
		"host all all 10.0.0.0/8 reject;host all all 10.1.0.0/16 md5" + defaults: false,
	} {
		h := HBA{Lines: strings.Split(lines, ";"), ClosedByDefault: true}
		if got := h.FindLockout(nil); got.Code != "" {
			t.Errorf("%s: got %q on a server that expects no clients", lines, got)
		}
		h.ExpectsClients = true
		if got := h.FindLockout(nil); (got.Code != "") != want {
			t.Errorf("%s: got %q", lines, got)
		}
	}
}

func TestFindLockoutOfManagedDatabases(t *testing.T) {
	const ipv4, ipv6, name = "192.0.2.1", "2001:db8::1", "db1.example"
	const others = "host all all 0.0.0.0 0.0.0.0 reject;default"
	for _, c := range []struct {
		address, lines string
		want           bool
	}{
		{ipv4, "default", false},
		{ipv4, "hostssl all all 0.0.0.0/0 reject;default", true},
		{ipv6, "hostssl all all 0.0.0.0/0 reject;default", false},
		{name, "hostssl all all 0.0.0.0/0 reject;default", false},
		{ipv6, "hostssl all all ::/0 reject;default", true},
		{ipv4, "hostssl app all all reject;default", true},
		{ipv4, `hostssl other,"shop" all all reject;default`, true},
		{ipv4, "hostssl other all all reject;default", false},
		{ipv4, others, true},
		{ipv4, "host all all 0.0.0.0/1 reject;host all all 128.0.0.0/2 reject;default", false},
		{ipv4, "host app,shop u 10.0.0.1/32 md5;" + others, false},
		{ipv4, "host app u 10.0.0.1/32 md5;" + others, true},
		{ipv4, "host all postgres all md5;" + others, true},
		{ipv4, "hostssl all all all reject;host all all all md5", false},
		{ipv4, "host all a all reject;host all a,b all md5", false},
		{ipv4, "host all a all reject;host all a all md5", true},
		// No line matches.
		{ipv4, "local all all peer;host app all all md5", true},
		{ipv4, "host replication all all md5", true},
		{ipv4, "local all postgres peer;host replication all all md5", true},
		// Only local clients are intended.
		{ipv4, "host all all 0.0.0.0/0 reject;host all all localhost md5", false},
		{ipv4, "local all all peer", false},
		{ipv4, "host all all 127.0.0.1/32 md5;host all all all reject;default", false},
		{ipv4, "host all all ::1/128 md5;host all all all reject;default", false},
		{ipv6, "host all all 10.0.0.0/8 md5", false}, // The server may listen in both families.
		// These forms cannot be evaluated.
		{ipv4, "host @names all all reject;host /^ all all reject;host sameuser all all reject;default", false},
		{ipv4, "host all +staff all reject;host all all samenet reject;host all all .example reject;default", false},
		{ipv4, "host samerole +staff .example md5;host all all all reject;default", false},
		{ipv4, "host @names all all md5", false},
		{ipv4, "include more.conf;host all all all reject;default", false},
	} {
		h := HBA{
			Lines: strings.Split(c.lines, ";"), Address: c.address, Superuser: "postgres", ClosedByDefault: true,
			ExpectsClients: true,
		}
		if got := h.FindLockout([]string{"app", "shop"}); (got.Code != "") != c.want {
			t.Errorf("%s on %s: got %q", c.lines, c.address, got)
		}
	}
	h := HBA{Lines: strings.Split(others, ";"), Address: ipv4, ExpectsClients: true}
	want := fsm.ClientsLockedOut.With("host all all 0.0.0.0 0.0.0.0 reject", "app")
	if got := h.FindLockout([]string{"app"}); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestHostsslLinesAdmitNobodyWithoutTLS(t *testing.T) {
	for _, noTLS := range []bool{false, true} {
		h := HBA{Lines: []string{"local all all peer", "hostssl all all all md5"}, NoTLS: noTLS, ExpectsClients: true}
		if got := h.FindLockout([]string{"app"}); (got.Code != "") != noTLS {
			t.Errorf("NoTLS=%t: got %q", noTLS, got)
		}
	}
}

func TestLockoutOfOneDatabaseIsItsOwn(t *testing.T) {
	h := HBA{ExpectsClients: true, Lines: []string{"host shop all all reject", "host all all all scram-sha-256"}}
	if got := h.DescribeLockout([]string{"app", "shop"}); !got.Is(fsm.DatabaseFails) || got.Database() != "shop" {
		t.Errorf("with another database: %v", got)
	}
	if got := h.DescribeLockout([]string{"shop"}); !got.Is(fsm.ClientsLockedOut) {
		t.Errorf("without another database: %v", got)
	}
}
