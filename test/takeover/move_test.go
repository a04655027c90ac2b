package takeover

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
	"matriarch/test/harness/full"
)

// follow makes a new host a plain standby of Patroni's cluster, as docs/guide/moving-in.md describes.
func (l *lab) follow(name string) *cluster.Node {
	n := l.NewNode(name, 0)
	dir := l.makeDir(patroniDir(n))
	var hosts []string
	for _, m := range l.members {
		hosts = append(hosts, m.IP)
	}
	port := n.PG()[len(n.IP)+1:]
	source := "host=" + strings.Join(hosts, ",") + " port=" + port + " user=replicator password=replication-secret " +
		"target_session_attrs=primary application_name=" + name
	l.runAsPostgres(l.tools.Path("pg_basebackup"), "-D", n.DataDir(), "-c", "fast", "-R", "-d", source)
	for file, text := range map[string]string{
		"postgresql.conf": "listen_addresses = '" + n.IP + "'\nunix_socket_directories = '" + dir + "'\n",
		"pg_hba.conf":     "local all all peer\n",
	} {
		path := filepath.Join(n.DataDir(), file)
		old, err := os.ReadFile(path)
		l.must(err)
		own := strings.ReplaceAll(string(old), patroniDir(l.members[0]), dir)
		l.must(os.WriteFile(path, []byte(own+text), 0o600))
	}
	l.runAsPostgres(l.tools.Path("pg_ctl"), "start", "-D", n.DataDir(), "-l", dir+"/follower.log")
	return n
}

// TestMoveFromPatroni follows Patroni under writes and through a switchover, moves, and then fails over.
func TestMoveFromPatroni(t *testing.T) {
	full.Only(t)
	l := startLab(t, labOptions{groups: []int{0, 0}, dynamic: synchronous + archiving})
	first, second := l.follow("new1"), l.follow("new2")
	source := l.switchOverWithPatroni(0)
	l.awaitValue(source, "2", "SELECT count(*) FROM pg_stat_replication WHERE application_name LIKE 'new_' "+
		"AND state = 'streaming'")
	l.awaitWrite()
	l.patronictl(source, "pause", "--wait")
	l.runAsPostgres(l.tools.Path("pg_ctl"), "stop", "-m", "fast", "-D", source.DataDir())
	l.writer.Stop()
	archived, _ := filepath.Glob(l.archiveDir(0) + "/*")

	promoted := first.BootstrapOnly("--adopt", "--promote", "--yes")
	if promoted.Code != 0 {
		t.Fatalf("bootstrap --promote: %+v", promoted)
	}
	l.Token = cluster.ParseToken(t, promoted.Out)
	l.Nodes = slices.Concat([]*cluster.Node{first, second}, l.members) // An arbiter joins through the first node.
	first.Start()
	l.WaitPrimary(0)
	if r := second.JoinOnly(l.Token, first.Peer(), "--adopt"); r.Code != 0 {
		t.Fatalf("join --adopt: %+v", r)
	}
	second.Start()
	l.JoinArbiter("vote")
	l.awaitHealthy()
	l.WaitState("all three nodes vote", func(st view.Status) error {
		if len(st.Raft.Voters()) < 3 {
			return os.ErrNotExist
		}
		return nil
	})
	first.PowerOff()
	l.WaitPrimary(0, first)
	var present []int64
	l.must(yaml.Unmarshal([]byte(l.query(second, "SELECT json_agg(n) FROM public.numbers")), &present))
	if tally := l.writer.Tally(present); tally.Lost > 0 || wasCloned(second) {
		t.Errorf("%d of %d rows are lost, and new2 was cloned: %t", tally.Lost, tally.Acknowledged, wasCloned(second))
	}
	if now, _ := filepath.Glob(l.archiveDir(0) + "/*"); len(now) != len(archived) {
		t.Errorf("the source's archive had %v, and has %v", archived, now)
	}
}
