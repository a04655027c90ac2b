package upgrade

import (
	"slices"
	"strings"
	"testing"

	"matriarch/fsm"
)

// parseCluster reads servers of the form NAME:LIBRARY/PACKAGE[/EXTENSION]. The name's first letter gives the group, and
// a server with an extension is a primary. A standby whose name ends in x cannot take over.
func parseCluster(text string) (c Cluster) {
	for word := range strings.FieldsSeq(text) {
		name, versions, _ := strings.Cut(word, ":")
		v := strings.Split(versions, "/")
		s := Server{ID: fsm.NodeID(name), Name: name, Group: fsm.GroupID(strings.IndexByte("cab", name[0]))}
		s.IsPrimary, s.IsCandidate = len(v) == 3, len(v) < 3 && !strings.HasSuffix(name, "x")
		if v[0] != "" {
			s.Library, s.Package = fsm.CitusVersion(v[0]+".2"), fsm.CitusVersion(v[1]+"-1")
		}
		if s.IsPrimary && v[0] != "" {
			s.Extensions = []fsm.CitusExtension{
				{Database: "app", Name: "citus", Version: fsm.CitusVersion(v[2] + "-1"), Available: s.Package},
			}
			s.CitusVersions = s.WithExtensions(s.Extensions...)
		}
		c.Servers = append(c.Servers, s)
	}
	return c
}

func describe(actions []Step, last Step) string {
	var words []string
	for _, s := range append(actions, last) {
		words = append(words, strings.Join(slices.Insert(s.Names(), 0, string(s.Kind)), " "))
	}
	return strings.Join(words, ", ")
}

func TestPreview(t *testing.T) {
	const oldPrimaries = "c1:12.1/12.1/12.1 a1:12.1/12.1/12.1 "
	for _, c := range []struct {
		name, servers string
		isMoving      bool
		want          string
	}{
		{"no new package", oldPrimaries + "c2:12.1/12.1 a2:12.1/12.1", true, "done a2 c2"},
		{"no new package and no standby", oldPrimaries, false, "done a1 c1"},
		{"one standby has it", oldPrimaries + "c2:12.1/13.2 a2:12.1/12.1", false, "restart_standby c2, install a2"},
		{
			"all standbys have it", oldPrimaries + "c2:12.1/13.2 a2:13.2/13.2", false,
			"restart_standby c2, switchover a1, switchover c1, install a1 c1",
		},
		{"a group has no standby", oldPrimaries + "c2:13.2/13.2", false, "install a1"},
		{"a standby cannot take over", oldPrimaries + "c2:13.2/13.2 ax:13.2/13.2", false, "install a1"},
		{
			"a single primary has it", "c1:12.1/12.1/12.1 c2:13.2/13.2 a1:12.1/13.2/12.1", true,
			"restart_primary a1, switchover c1, install c1",
		},
		{
			"the former primaries have it", "c1:12.1/13.2 c2:13.2/13.2/13.2 a1:12.1/13.2 a2:13.2/13.2/13.2", false,
			"restart_standby a1, restart_standby c1, done a1 c1",
		},
		{
			"all hosts were upgraded", "c1:12.1/13.2/12.1 c2:12.1/13.2 a1:12.1/13.2/12.1", false,
			"restart_primary a1, restart_primary c1, restart_standby c2, done c2",
		},
		{"only the extension is old", "c1:13.2/13.2/12.1 a1:13.2/13.2/12.1", true, "update a1, update c1, done a1 c1"},
		{"a repair does not wait for a standby", "c1:13.2/13.2/12.1 c2:/", false, "update c1, unreachable c2"},
		{"a tolerated extension", "c1:13.2/13.2/13.1 a1:13.2/13.2/13.1", false, "update a1, update c1, done a1 c1"},
		{
			"a tolerated package waits for the other groups", "c1:13.2/13.3/13.2 a1:13.2/13.2/13.2 a2:13.2/13.2", false,
			"install a2",
		},
		{"shards move", oldPrimaries + "c2:13.2/13.2 a2:13.2/13.2", true, "shards_move"},
		{"shards move under a tolerated extension", "c1:13.2/13.2/13.1", true, "shards_move"},
		{"a standby is down", oldPrimaries + "c2:13.2/13.2 a2:/", false, "unreachable a2"},
		{"a group has no primary", "c1:12.1/12.1/12.1 c2:12.1/13.2 a2:12.1/13.2", false, "no_primary a2"},
		{"an older package", oldPrimaries + "c2:12.1/11.3", false, "downgrade c2"},
		{"a failover to an old standby", "c1:12.1/12.1/13.2 c2:13.2/13.2", false, "downgrade c1"},
		{"two new packages", oldPrimaries + "c2:12.1/13.2 a2:12.1/13.0", false, "different_packages a2"},
	} {
		cluster := parseCluster(c.servers)
		cluster.MayMoveShards = c.isMoving
		if got := describe(Preview(cluster)); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

// TestEveryStateLeadsToTheEnd follows the steps from each combination of versions, and installs the target package
// wherever a step asks for it. No primary may change while a group is unable to follow, unless it refuses queries.
func TestEveryStateLeadsToTheEnd(t *testing.T) {
	var standbys, primaries []string
	releases := []string{"12.1", "13.2", "13.3"}
	for _, library := range releases {
		for _, installed := range releases {
			standbys = append(standbys, library+"/"+installed)
			for _, extension := range releases {
				primaries = append(primaries, library+"/"+installed+"/"+extension)
			}
		}
	}
	for _, c1 := range primaries {
		for _, c2 := range standbys {
			for _, a1 := range primaries {
				followToTheEnd(t, "c1:"+c1+" c2:"+c2+" a1:"+a1)
			}
		}
	}
}

func followToTheEnd(t *testing.T, servers string) {
	c := parseCluster(servers)
	for range 12 {
		switch step := Next(c); {
		case step.Kind == Done:
			if !c.ArePrimariesUpgraded() || slices.ContainsFunc(c.Servers, Server.IsMismatched) {
				t.Fatalf("%s: done too early: %+v", servers, c)
			}
			return
		case step.IsAction():
			isBehind := func(s Server) bool { return s.Group == 1 && s.Package != c.Target() }
			if s := step.Servers[0]; s.IsPrimary && !s.IsMismatched() && slices.ContainsFunc(c.Servers, isBehind) {
				t.Fatalf("%s: %s of %s, although group 1 cannot follow", servers, step.Kind, s.Name)
			}
			c = c.after(step)
		default:
			for i := range c.Servers {
				if s := &c.Servers[i]; slices.Contains(step.Names(), s.Name) {
					s.Package, s.Extension.Available = "13.3-1", "13.3-1"
					s.Extensions = nil
					if s.Extension.Name == "" {
						s.Extension = fsm.CitusExtension{}
					}
				}
			}
		}
	}
	t.Fatalf("%s: the upgrade does not end", servers)
}
