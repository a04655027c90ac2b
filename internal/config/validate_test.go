package config

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestValidateAccepts(t *testing.T) {
	for name, change := range map[string]func(c *Config){
		"minimal configuration": func(*Config) {},
		"names as addresses": func(c *Config) {
			c.Advertise, c.Peers = "db-1.example.org:7400", []string{"n2:1", "x_y:65535"}
		},
		"IPv6":                   func(c *Config) { c.Listen, c.Advertise = "[::]:7400", "[2001:db8::1]:7400" },
		"no host to listen on":   func(c *Config) { c.Listen = ":7400" },
		"loopback":               func(c *Config) { c.Listen, c.Advertise = "127.0.0.2:7400", "" },
		"writes, tls off":        func(c *Config) { c.API.Writes, c.API.TokenFile = "on", "/etc/token" },
		"one port, other hosts":  func(c *Config) { c.Listen, c.API.Listen = "127.0.0.2:7400", "127.0.0.3:7400" },
		"raft on its own disk":   func(c *Config) { c.RaftDir = "/raft" },
		"similar names of paths": func(c *Config) { c.PostgreSQL.DataDir, c.RaftDir = "/var/lib/m", "/var/lib/m-raft" },
		"user-defined tags": func(c *Config) {
			c.Node.Tags.User = map[string]string{"rack": "7", "example.org/disk": "nvme"}
		},
		"a worker":                func(c *Config) { c.Node.Group = 42 },
		"longest socket_dir":      func(c *Config) { c.PostgreSQL.SocketDir = "/" + strings.Repeat("s", 91) },
		"longest sentinel.socket": func(c *Config) { c.Sentinel.Socket = "/" + strings.Repeat("s", 106) },
		"extension's parameter": func(c *Config) {
			c.PostgreSQL.Parameters = map[string]string{"pg_stat_statements.max": "10"}
		},
		"longest name": func(c *Config) { c.Node.Name = strings.Repeat("a", 40) },
		"all proxies": func(c *Config) {
			c.Proxy.Primary.Listen, c.Proxy.Worker.Listen, c.Proxy.Standby.Listen = ":6433", ":6434", ":6435"
		},
		"priority 0": func(c *Config) { c.Node.Tags.FailoverPriority = 0 },
	} {
		t.Run(name, func(t *testing.T) {
			c := validConfig()
			change(&c)
			require.NoError(t, c.Validate())
		})
	}
}

// TestValidateRefuses checks that each invalid setting causes exactly one error, which starts with the setting's YAML
// path.
func TestValidateRefuses(t *testing.T) {
	long := "/" + strings.Repeat("s", 107)
	for name, tc := range map[string]struct {
		change func(c *Config)
		want   string
	}{
		"no id":              {func(c *Config) { c.Node.ID = "" }, "node.id: is missing"},
		"id not a UUID":      {func(c *Config) { c.Node.ID = "n1" }, "node.id: "},
		"id in upper case":   {func(c *Config) { c.Node.ID = strings.ToUpper(c.Node.ID) }, "node.id: "},
		"id in braces":       {func(c *Config) { c.Node.ID = "{" + c.Node.ID + "}" }, "node.id: "},
		"no name":            {func(c *Config) { c.Node.Name = "" }, "node.name: is missing"},
		"name in upper case": {func(c *Config) { c.Node.Name = "N1" }, "node.name: "},
		"name with dot":      {func(c *Config) { c.Node.Name = "n1.example" }, "node.name: "},
		"name too long":      {func(c *Config) { c.Node.Name = strings.Repeat("a", 41) }, "node.name: "},
		"negative group":     {func(c *Config) { c.Node.Group = -1 }, "node.group: "},
		"zone with space":    {func(c *Config) { c.Node.Zone = "a b" }, "node.zone: "},
		"priority too high": {
			func(c *Config) { c.Node.Tags.FailoverPriority = 1001 }, "node.tags.failover_priority: ",
		},
		"negative priority": {
			func(c *Config) { c.Node.Tags.FailoverPriority = -1 }, "node.tags.failover_priority: ",
		},
		"streams from itself": {
			func(c *Config) { c.Node.Tags.ReplicateFrom = c.Node.Name }, "node.tags.replicatefrom: ",
		},
		"replicatefrom with nostream": {
			func(c *Config) { c.Node.Tags.ReplicateFrom, c.Node.Tags.NoStream = "x", true },
			"node.tags.replicatefrom: ",
		},
		"mistyped tag": {
			func(c *Config) { c.Node.Tags.User = map[string]string{"nofailovr": "true"} },
			"node.tags.nofailovr: did you mean nofailover?",
		},
		"tag with space": {
			func(c *Config) { c.Node.Tags.User = map[string]string{"a b": ""} }, "node.tags.a b: ",
		},
		"listen without port":   {func(c *Config) { c.Listen = "0.0.0.0" }, "listen: "},
		"listen port 0":         {func(c *Config) { c.Listen = "0.0.0.0:0" }, "listen: port"},
		"listen port too high":  {func(c *Config) { c.Listen = "0.0.0.0:65536" }, "listen: port"},
		"listen named port":     {func(c *Config) { c.API.Listen = "0.0.0.0:http" }, "api.listen: port"},
		"IPv6 without brackets": {func(c *Config) { c.Listen = "2001:db8::1:7400" }, "listen: "},
		"not an IP address":     {func(c *Config) { c.Advertise = "10.0.0.300:7400" }, "advertise: "},
		"host with space":       {func(c *Config) { c.Advertise = "a b:7400" }, "advertise: "},
		"advertise missing":     {func(c *Config) { c.Advertise = "" }, "advertise: is missing"},
		"advertise wildcard": {
			func(c *Config) { c.Advertise = "0.0.0.0:7400"; c.setOtherAdvertiseAddresses() }, "advertise: ",
		},
		"advertise without host": {
			func(c *Config) { c.Advertise = ":7400"; c.setOtherAdvertiseAddresses() }, "advertise: ",
		},
		"bad peer":              {func(c *Config) { c.Peers = []string{"n2:7400", "n3"} }, "peers[1]: "},
		"writes, no credential": {func(c *Config) { c.API.Writes = "on" }, "api.writes: a credential is required"},
		"writes with Patroni's password": {
			func(c *Config) {
				c.API.Writes, c.API.Username, c.API.PasswordFile = "on", "admin", "/state/"+PatroniPasswordFile
			},
			"api.writes: cannot be on with Patroni's password",
		},
		"api on the peers' port": {
			func(c *Config) { c.API.Listen = "127.0.0.1:7400" }, "api.listen: 127.0.0.1:7400 is already used by listen",
		},
		"postgresql on api's port": {func(c *Config) { c.PostgreSQL.Listen = c.API.Listen }, "postgresql.listen: "},
		"proxy without port":       {func(c *Config) { c.Proxy.Worker.Listen = "10.0.0.1" }, "proxy.worker.listen: "},
		"proxy on PostgreSQL's port": {
			func(c *Config) { c.Proxy.Primary.Listen = "127.0.0.1:5432" },
			"proxy.primary.listen: 127.0.0.1:5432 is already used by postgresql.listen",
		},
		"two proxies on one port": {
			func(c *Config) { c.Proxy.Worker.Listen, c.Proxy.Standby.Listen = ":6434", ":6434" },
			"proxy.standby.listen: :6434 is already used by proxy.worker.listen",
		},
		"max_connections 0": {
			func(c *Config) { c.Proxy.MaxConnections = 0 }, "proxy.max_connections: 0 must be between 1 and 100000",
		},
		"negative max_per_client": {func(c *Config) { c.Proxy.MaxPerClient = -1 }, "proxy.max_per_client: "},
		"wait_limit too long": {
			func(c *Config) { c.Proxy.WaitLimit = time.Hour }, "proxy.wait_limit: 1h must be between 100ms and 10m",
		},
		"connect_timeout 0": {func(c *Config) { c.Proxy.ConnectTimeout = 0 }, "proxy.connect_timeout: "},
		"negative lag": {
			func(c *Config) { c.Proxy.Standby.MaxLagBytes = -1 }, "proxy.standby.max_lag_bytes: ",
		},
		"unknown standby groups": {func(c *Config) { c.Proxy.Standby.Groups = "some" }, "proxy.standby.groups: "},
		"relative state_dir":     {func(c *Config) { *c = c.Complete(); c.StateDir = "state" }, "state_dir: "},
		"unclean raft_dir":       {func(c *Config) { c.RaftDir = "/raft/../raft" }, "raft_dir: "},
		"bin_dir relative":       {func(c *Config) { c.PostgreSQL.BinDir = "bin" }, "postgresql.bin_dir: "},
		"root as log_file":       {func(c *Config) { c.PostgreSQL.LogFile = "/" }, "postgresql.log_file: "},
		"data in raft": {
			func(c *Config) { c.RaftDir, c.PostgreSQL.DataDir = "/r", "/r/data" },
			"postgresql.data_dir: /r/data is inside raft_dir",
		},
		"raft in data": {
			func(c *Config) { c.RaftDir, c.PostgreSQL.DataDir = "/d/raft", "/d" },
			"raft_dir: /d/raft is inside postgresql.data_dir",
		},
		"WAL in data": {
			func(c *Config) { c.PostgreSQL.DataDir, c.PostgreSQL.WALDir = "/d", "/d/wal" },
			"postgresql.wal_dir: /d/wal is inside /d",
		},
		"tablespace by name": {
			func(c *Config) { c.PostgreSQL.TablespaceMap = map[string]string{"fast": "/b"} },
			"postgresql.tablespace_map: ",
		},
		"tablespace relative": {
			func(c *Config) { c.PostgreSQL.TablespaceMap = map[string]string{"/a": "b"} },
			"postgresql.tablespace_map: ",
		},
		"log in data": {
			func(c *Config) { c.PostgreSQL.DataDir, c.PostgreSQL.LogFile = "/d", "/d/log" }, "postgresql.log_file: ",
		},
		"sentinel in data": {
			func(c *Config) { c.PostgreSQL.DataDir, c.Sentinel.Socket = "/d", "/d/s" }, "sentinel.socket: ",
		},
		"sockets in data": {
			func(c *Config) { c.PostgreSQL.DataDir, c.PostgreSQL.SocketDir = "/d", "/d/s" }, "postgresql.socket_dir: ",
		},
		"state is raft": {
			func(c *Config) { *c = c.Complete(); c.RaftDir = "/raft"; c.StateDir = "/raft" }, "raft_dir: ",
		},
		"raft in secrets": {func(c *Config) { c.RaftDir = c.SecretsDir() + "/raft" }, "raft_dir: "},
		"data is secrets": {
			func(c *Config) { c.PostgreSQL.DataDir = c.SecretsDir() }, "postgresql.data_dir: ",
		},
		"socket_dir too long": {
			func(c *Config) { c.PostgreSQL.SocketDir = "/" + strings.Repeat("s", 92) },
			"postgresql.socket_dir: is 93 bytes long",
		},
		"sentinel.socket too long": {
			func(c *Config) { c.Sentinel.Socket = long }, "sentinel.socket: is 108 bytes long",
		},
		"run as root":        {func(c *Config) { c.PostgreSQL.User = "root" }, "postgresql.user: "},
		"user with space":    {func(c *Config) { c.PostgreSQL.User = "a b" }, "postgresql.user: "},
		"superuser empty":    {func(c *Config) { c.PostgreSQL.Superuser = "" }, "postgresql.superuser: "},
		"superuser reserved": {func(c *Config) { c.PostgreSQL.Superuser = "pg_boss" }, "postgresql.superuser: "},
		"replication_user quoted": {
			func(c *Config) { c.PostgreSQL.ReplicationUser = `a"b` }, "postgresql.replication_user: ",
		},
		"replication as superuser": {
			func(c *Config) { c.PostgreSQL.ReplicationUser = "postgres" }, "postgresql.replication_user: ",
		},
		"parameter with hyphen": {
			func(c *Config) { c.PostgreSQL.Parameters = map[string]string{"a-b": ""} }, "postgresql.parameters.a-b: ",
		},
		"parameter of two lines": {
			func(c *Config) { c.PostgreSQL.Parameters = map[string]string{"a": "1\nfsync=off"} },
			"postgresql.parameters.a: ",
		},
		"hba of two lines": {
			func(c *Config) { c.PostgreSQL.HBA = []string{"host a\nhost b"} }, "postgresql.hba[0]: ",
		},
		"hba empty": {func(c *Config) { c.PostgreSQL.HBA = []string{" "} }, "postgresql.hba[0]: "},
		"unknown level": {
			func(c *Config) { c.Log.Level = "trace" }, `log.level: "trace" must be one of debug, info, warn, error`,
		},
		"unknown format":            {func(c *Config) { c.Log.Format = "" }, "log.format: "},
		"api.advertise wildcard":    {func(c *Config) { c.API.Advertise = "[::]:1" }, "api.advertise: "},
		"postgresql.advertise port": {func(c *Config) { c.PostgreSQL.Advertise = "n1:x" }, "postgresql.advertise: "},
	} {
		t.Run(name, func(t *testing.T) {
			c := validConfig()
			tc.change(&c)
			err := c.Validate()
			require.Error(t, err, "the invalid configuration was accepted")
			if got := strings.Split(err.Error(), "\n"); len(got) != 1 || !strings.HasPrefix(got[0], tc.want) {
				t.Errorf("got  %q\nwant one that starts with %q", got, tc.want)
			}
		})
	}
}

// setOtherAdvertiseAddresses sets the addresses that would otherwise be derived from an invalid value of advertise, and
// cause further errors.
func (c *Config) setOtherAdvertiseAddresses() {
	c.API.Advertise, c.PostgreSQL.Advertise = "n1:8008", "n1:5432"
}

func TestValidateReportsAllErrors(t *testing.T) {
	c := Default()
	c.StateDir = ""
	c.Log.Level = "loud"
	err := c.Validate()
	if _, ok := errors.AsType[validationError](err); !ok {
		t.Fatalf("%T contains no validationError", err)
	}
	for _, path := range []string{"node.id", "node.name", "advertise", "state_dir", "log.level"} {
		if !strings.Contains("\n"+err.Error(), "\n"+path+": ") {
			t.Errorf("%s is not named in:\n%v", path, err)
		}
	}
}

func TestTagValues(t *testing.T) {
	for value, want := range map[string]int{
		"rack 7": 0, "one\ntwo": 1, "\x1b[2J": 1, strings.Repeat("x", 1025): 1,
		"\u2028": 1, "\u202e": 1, "\u2066": 1, "\u2069": 1, "Größe\u202f7": 0,
	} {
		var found validationErrors
		found.checkUserTags(Tags{User: map[string]string{"location": value}})
		if len(found) != want {
			t.Errorf("%.20q: %v, want %d errors", value, found, want)
		}
	}
}
