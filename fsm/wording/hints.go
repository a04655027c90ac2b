package wording

import (
	"fmt"
	"strings"

	"matriarch/fsm"
)

// hintTexts holds the advice that is appended to the error message of a refused command. {} is the placeholder for the
// hint's argument. { --group} takes the argument as an fsm.GroupLabel.
var hintTexts = map[fsm.HintCode]string{
	fsm.HintAbortRestore:     " with 'matriarch restore --abort'",
	fsm.HintAbortUpgrade:     " with 'matriarch upgrade postgres --abort'",
	fsm.HintMoveSite:         ": move the whole cluster with 'matriarch site switchover --to {}'",
	fsm.HintAskForLogin:      "; ask an admin to create a new token with 'matriarch user add'",
	fsm.HintBackUpForRestore: "; create one with 'matriarch backup create'",
	fsm.HintBackUpForTest:    "; create one with 'matriarch backup create'",
	fsm.HintChangeTLSInSteps: "; first set it to both, wait until 'matriarch list' shows all standbys streaming, " +
		"and then set it to {}",
	fsm.HintChooseBackupTool:   " (matriarch config set backup=pgbackrest)",
	fsm.HintCreateAnotherToken: "; create a new token with 'matriarch token create'",
	fsm.HintCreateToken:        "; create a token with 'matriarch token create'",
	fsm.HintDeleteAside: "; 'matriarch status {}' lists the directories: delete those that you do not need, " +
		"then run the restore again",
	fsm.HintDisableFailover: "; to prevent an automatic failover, run 'matriarch config set{ --group} " +
		"automatic_failover=false'",
	fsm.HintEditAgain:      "; see 'matriarch config history', then edit again",
	fsm.HintEnableFailover: " (matriarch config set{ --group} automatic_failover=true)",
	fsm.HintEndMaintenance: " (matriarch maintenance end{ --group})",
	fsm.HintFailOver:       "; use 'matriarch failover{ --group}' instead",
	fsm.HintFinishUpgrade:  ", then run 'matriarch upgrade finish'",
	fsm.HintListBackups:    "; see 'matriarch backup list'",
	fsm.HintListDefects:    "; 'matriarch backup list' shows why",
	fsm.HintListPoints: "; 'matriarch backup list' shows the restore points, and a time has the form " +
		"2026-12-21 02:10:30",
	fsm.HintListSlots:   "; see 'matriarch slots list'",
	fsm.HintRemoveNodes: " with 'matriarch remove NODE'",
	fsm.HintRemoveUsers: "; remove unused ones with 'matriarch user remove'",
	fsm.HintRemoveLostGroup: "; if the group is lost permanently, run 'matriarch citus remove-group {} " +
		"--accept-data-loss'",
	fsm.HintRetireGroup:  " (matriarch citus remove-group {})",
	fsm.HintRevokeTokens: "; revoke unused ones with 'matriarch token revoke'",
	fsm.HintUpgradeCitus: "; finish it with 'matriarch upgrade citus'",
}

// Hint returns the advice to append to the error message of a refused command, including the leading punctuation. It
// returns "" for an unknown code.
func Hint(h fsm.Hint) string {
	return strings.ReplaceAll(fsm.GroupLabel(h.Arg).Expand(hintTexts[h.Code]), "{}", h.Arg)
}

// Refusal says why a command was refused, and what the operator can do.
func Refusal(res fsm.Result) string {
	return strings.Replace(res.Reason, "{by}", Author(res.By), 1) + Hint(res.Hint)
}

// JoinHint returns the 'matriarch join' command that adds the first node of a Citus group that Matriarch does not
// manage yet. If the cluster was restored from a backup, the command restores this group too. Otherwise the command
// takes over the group's running PostgreSQL server.
func JoinHint(o fsm.Origin, g fsm.GroupID) string {
	if o.Source != nil {
		return fmt.Sprintf("'matriarch join --from-backup --group %d' on a new host", g)
	}
	return "'matriarch join --adopt' on the host of its primary"
}
