package uitest

import (
	"fmt"
	"time"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// Secret is the value of every secret in the test cluster. Hostile is an HTML injection, which is used wherever a user
// can choose a name.
const (
	Secret  = "not-for-any-page"
	Hostile = `"><img src=x onerror=alert(1)>`
)

// Pages lists the paths of all pages that show the cluster.
var Pages = []string{
	"/ui/", "/ui/group/1", "/ui/group/1/why", "/ui/failovers", "/ui/citus", "/ui/backups", "/ui/settings",
	"/ui/history", "/ui/history?group=1&show=unplanned", "/ui/group/1/switchover", "/ui/group/1/pause",
}

// States maps the name of each test scenario to a function that puts a healthy cluster into that state.
var States = map[string]func(*Cluster){
	"healthy": func(*Cluster) {},
	"degraded": func(c *Cluster) {
		c.Silent = []fsm.NodeID{"work1-1", "work1-3"}
		c.setSyncSet(1, fsm.SyncSet{})
	},
	"no-primary": losePrimary,
	"paused": func(c *Cluster) {
		c.Apply(fsm.GroupSet{
			Group: 1, Values: fsm.SettingValues{fsm.AutomaticFailover: "false"}, By: fsm.UserAuthor("anna"),
		})
	},
	"paused-no-primary": func(c *Cluster) {
		c.Apply(fsm.GroupSet{
			Group: 1, Values: fsm.SettingValues{fsm.AutomaticFailover: "false"}, By: fsm.UserAuthor(Hostile),
		})
		losePrimary(c)
	},
	"no-leader": func(c *Cluster) { c.LeaderlessFor = 2 * time.Second },
	"cut-off":   func(c *Cluster) { c.LeaderlessFor, c.NoVote = 42*time.Second, true },
	"no-state":  func(c *Cluster) { c.LeaderlessFor, c.State = time.Second, fsm.NewState() },
}

func losePrimary(c *Cluster) {
	c.Silent = []fsm.NodeID{"work1-1", "work1-2"}
	c.Apply(fsm.Expire{Group: 1, Epoch: c.State.Groups[1].Epoch})
	c.Now = c.Now.Add(12 * time.Second)
}

func (c *Cluster) setSyncSet(g fsm.GroupID, p fsm.SyncSet) {
	e := c.State.Groups[g].Epoch
	c.Apply(
		fsm.SyncPropose{Group: g, Epoch: e, SyncSet: p, Reason: fsm.Quote("standbys are missing")},
		fsm.SyncConfirm{Group: g, Epoch: e, SyncSet: p},
	)
}

// Elect makes a member the primary of its group.
func (c *Cluster) Elect(to fsm.NodeID) {
	g := c.State.Groups[c.State.Nodes[to].Group]
	if g.HasHolder() {
		c.Apply(fsm.Revoke{
			Group: g.ID, Epoch: g.Epoch, Early: true, Rule: "C130", Class: decide.ClassHolderDead,
			Reason: fsm.Quote("the primary is silent"),
		})
	}
	e, tl := fsm.Epoch{Inc: 1, N: g.Epoch.N + 1}, fsm.Timeline(g.Epoch.N+2)
	syncSet, reports := fsm.SyncSet{K: 1}, map[fsm.NodeID]fsm.Report{}
	for _, n := range c.State.Members(g.ID) {
		r := fsm.Report{
			State: fsm.StateRunning, Role: fsm.RolePrimary, Rule: "R250", Epoch: e, Timeline: tl, Replay: 64 << 20,
			Open: true, Archived: fsm.Archived{Timeline: tl, LSN: 64 << 20, To: c.Now},
			Clients: fsm.ClientProbe{Epoch: e},
		}
		if n.ID != to {
			at := r.Replay - fsm.LSN(len(syncSet.S))*1200<<10
			r = fsm.Report{
				State: fsm.StateStreaming, Role: fsm.RoleStandby, Rule: "R340", Open: true,
				Epoch: e, Timeline: tl, Receive: at, Replay: at,
			}
			syncSet.S = append(syncSet.S, n.ID)
		}
		reports[n.ID] = r
	}
	c.Apply(
		fsm.GrantLease{
			Group: g.ID, Prev: g.Epoch, Holder: to, Instance: "i", TTL: 20 * time.Second, SyncSet: syncSet,
			Reason: fsm.Quote("it has every commit"),
		},
		fsm.Promoted{Group: g.ID, Epoch: e, Timeline: tl, Parent: tl - 1, Fork: fsm.LSN(e.N) * 16 << 20},
		fsm.SyncConfirm{Group: g.ID, Epoch: e, SyncSet: syncSet}, fsm.Tick{Reports: reports},
	)
}

func (c *Cluster) build() {
	set := fsm.DefaultSettings()
	set.Backups.Tool = fsm.PgBackRest
	for g, prefix := range []string{"coord", "work1"} {
		id, first := fsm.GroupID(g), fsm.NodeID(prefix+"-1")
		for i := 1; i <= 3; i++ {
			name, host := fmt.Sprintf("%s-%d", prefix, i), fmt.Sprintf("10.0.%d.%d", g, i)
			n := fsm.Node{
				ID: fsm.NodeID(name), Name: name, Group: id, Peer: host + ":7400", Postgres: host + ":5432",
				API: host + ":8008", Protocol: fsm.Protocol,
			}
			if name == "work1-3" {
				n.Tags.User = map[string]string{"rack": Hostile}
			}
			if name == "coord-1" {
				c.Apply(fsm.Bootstrap{
					ClusterID: "cluster", Incarnation: 1, Settings: set, Node: n,
					Token: &fsm.Token{ID: "t", Hash: Secret, Uses: 9},
				})
			}
			c.Apply(fsm.Join{Node: n, Token: "t"})
		}
		c.Apply(
			fsm.Claim{Group: id, Node: first},
			fsm.Initialised{Group: id, Node: first, SystemID: prefix, Timeline: 1},
		)
		c.Elect(first)
		backup := fsm.Backup{
			Label: "20300301-010000F", Full: true, Began: c.Now, Ended: c.Now,
			Start: 20 << 20, Stop: 21 << 20, Timeline: 2, Size: 40 << 30, StoredSize: 9 << 30,
		}
		c.Apply(
			fsm.BackupBegin{Group: id, ID: prefix, Full: true, By: fsm.UserAuthor("anna")},
			fsm.BackupOver{Group: id, ID: prefix, Catalog: []fsm.Backup{backup}},
		)
	}
	set.DegradeAfter = 3 * time.Second
	c.Apply(
		fsm.SettingsPut{Settings: set, By: fsm.UserAuthor("anna")},
		fsm.ParametersPut{Scope: fsm.ClusterScope, By: fsm.UserAuthor(Hostile), Parameters: fsm.Parameters{
			Values: map[string]string{"work_mem": "64MB", "ssl_passphrase_command": "echo " + Secret},
			HBA:    []string{"hostssl all all all ldap ldapbindpasswd=" + Secret},
		}},
	)
	for _, role := range []fsm.Role{fsm.Viewer, fsm.Operator} {
		name := string(role)
		c.Apply(
			fsm.UserPut{User: fsm.User{Name: name, Role: role, Token: &fsm.Token{ID: name, Hash: Secret}}},
			fsm.UserLogin{Token: name, Key: Secret + name},
		)
	}
	c.Now = c.Now.Add(14 * time.Minute)
	c.Elect("work1-2")
	c.Apply(fsm.RecordTiming{Group: 1, Epoch: c.State.Groups[1].Epoch, Timing: fsm.Timing{Steps: []fsm.TimedEvent{
		{Kind: fsm.EventLastKeepalive, Node: "work1-1"},
		{
			MS:   1020,
			Kind: fsm.EventRevoked, Rule: "C130", Class: decide.ClassHolderDead,
			Reason: fsm.Quote("work1-1 has been silent for 1s"),
		},
		{MS: 1065, Kind: fsm.EventGranted, Node: "work1-2", Reason: fsm.Quote("it has every commit")},
		{MS: 1610, Kind: fsm.EventPromoted, Node: "work1-2", Parent: 2, Timeline: 3, LSN: 64 << 20},
		{MS: 1840, Kind: fsm.EventOpened, Node: "work1-2", Cause: fsm.CauseFirstCommit},
	}}})
	c.Now = c.Now.Add(2 * time.Hour)
}
