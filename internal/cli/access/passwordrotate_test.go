package access

import (
	"testing"

	"matriarch/fsm"
	"matriarch/internal/security/certificates"
	"matriarch/test/harness/clitest"
	"matriarch/test/harness/viewtest"
)

func TestStagedPasswordsAreReplaced(t *testing.T) {
	k := newKeyedCluster(t)
	k.must(k.dirs[viewtest.Coord3].StageSecrets(plantedPasswords))
	got := k.run(0, "password", "rotate", "--yes")
	clitest.WantPhrases(t, got.Err, "An unfinished password rotation was found on coord-3")
	k.wantFreshPasswords()

	k.onKeys = func(n fsm.Node, r certificates.KeysRequest) {
		if r.Do == certificates.KeysCommit {
			k.must(k.dirs[n.ID].StageSecrets(plantedPasswords))
		}
	}
	got = k.run(1, "password", "rotate", "--yes")
	clitest.WantPhrases(t, got.Err, "has different passwords, from a concurrent rotation")
}

func TestPasswordsDoNotChangeUnderPatroni(t *testing.T) {
	k := newKeyedCluster(t)
	k.Leader.State.Cluster.Takeover.Stage = fsm.TakeoverPrepared
	k.onKeys = func(_ fsm.Node, r certificates.KeysRequest) { t.Errorf("a node received %v", r) }
	clitest.WantPhrases(t, k.run(1, "password", "rotate", "--yes").Err, "does not manage the servers")
}
