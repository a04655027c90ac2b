package consensus

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"matriarch/fsm"
)

// logDamage removes log entries from a stopped node. The argument older is an earlier copy of its raft.db.
type logDamage struct {
	name  string
	want  LogLoss
	apply func(p *peer, older []byte) error
}

func storePath(p *peer) string { return filepath.Join(p.dir, storeFile) }

var logDamages = []logDamage{
	{"directory deleted", LogMissing, func(p *peer, _ []byte) error { return os.RemoveAll(p.dir) }},
	{"watermark deleted too", LogMissing, func(p *peer, _ []byte) error {
		return errors.Join(os.RemoveAll(p.dir), os.Remove(p.cfg.WatermarkFile))
	}},
	{"store truncated beside a snapshot", LogMissing, func(p *peer, _ []byte) error {
		return os.Truncate(storePath(p), 0)
	}},
	{"damaged store set aside", LogMissing, func(p *peer, _ []byte) error {
		if err := os.Truncate(storePath(p), 9); err != nil {
			return err
		}
		_, err := SetAsideDamaged(p.dir, time.Now())
		return err
	}},
	{"older copy", LogOutdated, func(p *peer, older []byte) error { return os.WriteFile(storePath(p), older, 0o600) }},
}

// copyStore restarts a node, and returns its raft.db as it was in between.
func (h *harness) copyStore(p *peer) []byte {
	h.t.Helper()
	h.stop(p)
	data, err := os.ReadFile(storePath(p))
	require.NoError(h.t, err)
	h.restart(p)
	return data
}

// expectNoLeader fails if one of the nodes becomes the leader within many election timeouts.
func (h *harness) expectNoLeader(nodes ...*peer) {
	h.t.Helper()
	for range 300 {
		time.Sleep(100 * time.Millisecond)
		for _, p := range nodes {
			if rf := p.raft.Load(); rf != nil && rf.State() == raft.Leader {
				h.t.Fatalf("%s was elected", p.id)
			}
		}
	}
}

// TestVoterWithLostLogAbstains commits an entry on two of three voters. One of the two then loses the entry and meets
// the third, which never had it.
func TestVoterWithLostLogAbstains(t *testing.T) {
	if testing.Short() {
		t.Skip("has too many cases for -short")
	}
	victims := map[string]int{"first node": 0, "joined node": 1, "arbiter": 2}
	for _, damage := range logDamages {
		for name, i := range victims {
			t.Run(damage.name+"/"+name, func(t *testing.T) {
				runInBubble(t, func(t *testing.T, h *harness) {
					all := h.startCluster(0, 0, fsm.NoGroup)
					victim, rest := all[i], others(all, all[i])
					intact, behind := rest[0], rest[1]
					h.eventually(10*time.Second, "a snapshot is taken", func() bool {
						return h.leader() != nil && victim.raft.Load().Snapshot().Error() == nil
					})
					older := h.copyStore(victim)
					h.leader()
					h.kill(behind)
					index := h.submit(intact, fsm.TokenPut{Token: fsm.Token{ID: "late", Hash: "x", Uses: 1}}).Index
					h.eventually(10*time.Second, "the entry is applied", func() bool {
						return victim.State().Index >= index
					})
					h.kill(intact)
					h.kill(victim)
					require.NoError(t, damage.apply(victim, older))
					h.restart(behind)
					for range 2 { // A restart must not make the node forget the loss.
						h.stop(victim)
						h.restart(victim)
						h.expectNoLeader(victim, behind)
						if got := victim.Status().LogLoss; got != damage.want {
							t.Fatalf("LogLoss = %q, want %q", got, damage.want)
						}
					}
					h.restart(intact)
					h.eventually(time.Minute, "the log is refilled", func() bool {
						return victim.Status().LogLoss == ""
					})
					h.kill(intact)
					h.stop(victim)
					h.restart(victim)
					if _, ok := h.leader().State().Tokens["late"]; !ok {
						t.Error("the committed entry is lost")
					}
				})
			})
		}
	}
}

// TestOutdatedSoleVoterDoesNotElectItself restores a log from the time when the first node was the only voter.
func TestOutdatedSoleVoterDoesNotElectItself(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		first := h.startCluster(0)[0]
		older := h.copyStore(first)
		b, c := h.join(first, "b", h.addr("b", 1), 0), h.join(first, "c", h.addr("c", 2), 0)
		h.eventually(30*time.Second, "three voters",
			func() bool { return h.countVoters(b) == 3 && h.countVoters(c) == 3 })
		for _, p := range []*peer{first, b, c} {
			h.kill(p)
		}
		require.NoError(t, os.WriteFile(storePath(first), older, 0o600))
		h.restart(first)
		h.expectNoLeader(first)

		h.stop(first) // 'matriarch recover' is the only remedy.
		_, err := Recover(first.dir, first.id)
		require.NoError(t, err)
		h.incarnation++
		h.restart(first)
		h.leader()
	})
}

// TestLostLogDoesNotCountForACommit deletes the log of the only follower that the leader can reach.
func TestLostLogDoesNotCountForACommit(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		all := h.startCluster(0, 0, 0)
		leader := h.leader()
		followers := others(all, leader)
		h.kill(followers[0])
		h.kill(followers[1])
		require.NoError(t, os.RemoveAll(followers[1].dir))
		h.restart(followers[1])
		for range 20 {
			if h.canCommit(leader) {
				t.Fatal("an entry was committed by the leader and a voter that has lost its log")
			}
			time.Sleep(time.Second)
		}
	})
}

// TestRecoverFromSnapshotsAlone truncates the store of the only voter.
func TestRecoverFromSnapshotsAlone(t *testing.T) {
	runInBubble(t, func(t *testing.T, h *harness) {
		only := h.startCluster(0)[0]
		require.NoError(t, only.raft.Load().Snapshot().Error())
		h.stop(only)
		require.NoError(t, os.Truncate(storePath(only), 0))
		h.restart(only)
		h.expectNoLeader(only)
		h.stop(only)
		_, err := Recover(only.dir, only.id)
		require.NoError(t, err)
		h.incarnation++
		h.restart(only)
		h.leader()
	})
}

func TestAdmitMessageWhileRefilling(t *testing.T) {
	var c logCheck
	c.loss.Store(LogMissing)
	c.required.Store(&entryID{term: 5, index: 100})
	for _, tc := range []struct {
		message any
		want    bool
	}{
		{&raft.AppendEntriesRequest{Term: 4}, false},
		{&raft.AppendEntriesRequest{Term: 5}, true},
		{&raft.InstallSnapshotRequest{Term: 4}, false},
		{&raft.InstallSnapshotRequest{Term: 6}, true},
		{&raft.RequestVoteRequest{Term: 9, LastLogTerm: 4, LastLogIndex: 200}, false},
		{&raft.RequestVoteRequest{Term: 9, LastLogTerm: 5, LastLogIndex: 99}, false},
		{&raft.RequestVoteRequest{Term: 9, LastLogTerm: 5, LastLogIndex: 100}, true},
		{&raft.RequestPreVoteRequest{Term: 9, LastLogTerm: 5, LastLogIndex: 99}, false},
		{&raft.RequestPreVoteRequest{Term: 9, LastLogTerm: 6, LastLogIndex: 101}, true},
		{&raft.TimeoutNowRequest{}, false},
	} {
		if got := c.admitMessage(tc.message) == nil; got != tc.want {
			t.Errorf("%T %+v: admitted = %v, want %v", tc.message, tc.message, got, tc.want)
		}
	}
}
