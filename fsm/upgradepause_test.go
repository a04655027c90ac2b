package fsm

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// withPause returns the commands of an upgrade, whose first one now has a MaxPause.
func withPause(commands []Command, more ...Command) []Command {
	return seq(seq([]Command{UpgradeBegin{ID: "u", To: 17, MaxPause: time.Minute}}, commands[1:]...), more...)
}

func TestUpgradePausesWithoutCitus(t *testing.T) {
	for want, commands := range map[UpgradePhase][]Command{
		UpgradePausing: withPause(upgradePausing[:2]), UpgradeStopping: upgradePausing[:2],
	} {
		s := twoOldGroups()
		s.Cluster.Settings.Citus = false
		delete(s.Groups, 1)
		s, _ = applyAll(t, s, commands...)
		require.Equal(t, want, s.Cluster.Upgrade.Phase)
	}
}

func TestSuccessorOfUpgradeHasAllWAL(t *testing.T) {
	abort := UpgradeFail{ID: "u"}
	grantAt := func(lsn LSN) Command {
		return with(grantTo("b", 1), func(c *GrantLease) { c.From, c.LSN = ep(1), lsn })
	}
	opened := withPause(upgradeFinal, grantTo("a", 2), Promoted{Epoch: ep(3), Timeline: 6, Parent: 1},
		confirmSync(3, SyncSet{}))
	for name, tc := range map[string]struct {
		commands []Command
		want     Epoch
	}{
		"final": {opened, ep(3)},
		"first lease ends": {
			withPause(upgradeFinal, grantTo("a", 2), Expire{0, ep(3)}, grantTo("a", 3)), ep(4),
		},
		"failover after the opening":  {seq(opened, Expire{0, ep(3)}, grantTo("a", 3)), ep(3)},
		"abort":                       {withPause(upgradeConverting, abort, grantAt(1000)), ep(2)},
		"abort, checkpoint is absent": {withPause(upgradeConverting, abort, grantAt(900)), Epoch{}},
		"abort, unclean stop": {
			withPause(upgradePausing, advanceUpgrade("u", UpgradePausing, 0), Expire{0, ep(1)}, abort, grantAt(1000)),
			Epoch{},
		},
		"abort before the stop": {
			withPause(upgradePausing, abort, Release{Epoch: ep(1), Timeline: 5, LSN: 900}, grantAt(1000)), Epoch{},
		},
		"no pause": {seq(upgradeFinal, grantTo("a", 2)), Epoch{}},
	} {
		s, res := applyAll(t, twoOldGroups(), tc.commands...)
		require.True(t, res.OK, "%s: %+v", name, res)
		require.Equal(t, tc.want, s.Cluster.Upgrade.Groups[0].Successor, name)
	}
}

func TestAbortDoesNotWithdrawTheStop(t *testing.T) {
	s, _ := applyAll(t, twoOldGroups(), withPause(upgradeStopping, UpgradeFail{ID: "u"})...)
	require.True(t, s.Cluster.Upgrade.Demotes(s.Groups[1]))
	s, _ = applyAll(t, s, grantTo("a", 1))
	require.False(t, s.Cluster.Upgrade.Demotes(s.Groups[0]), "the next primary")

	s, _ = applyAll(t, twoOldGroups(), withPause(upgradePausing, UpgradeFail{ID: "u"})...)
	require.False(t, s.Cluster.Upgrade.Demotes(s.Groups[1]), "after an abort before the stop")
}

func TestCitusClientsAwaitResume(t *testing.T) {
	resume := advanceUpgrade("u", UpgradeResuming, 0)
	s, res := applyAll(t, twoOldGroups(), withPause(upgradeConverting, resume)...)
	require.False(t, res.OK, "during the conversion")

	s, _ = applyAll(t, s, advanceUpgrade("u", UpgradeConverting, 1), grantTo("a", 2),
		Promoted{Epoch: ep(3), Timeline: 6, Parent: 1}, confirmSync(3, SyncSet{}))
	require.True(t, s.Cluster.Upgrade.SuspendsGroup(s.Groups[0]))
	s, _ = applyAll(t, s, resume)
	require.False(t, s.Cluster.Upgrade.SuspendsGroup(s.Groups[0]))
	require.True(t, s.Cluster.Upgrade.SuspendsGroup(s.Groups[1]), "a group without a primary")
}
