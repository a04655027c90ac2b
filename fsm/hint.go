package fsm

import "fmt"

// Hint identifies the remedy for a refused command. This package does not know the command line, so wording.Hint turns
// the hint into the command that the operator should run.
type Hint struct {
	Code HintCode `json:"code"`
	Arg  string   `json:"arg,omitempty"`
}

// HintCode identifies a remedy.
type HintCode string

// These are the remedies. The comment on a code says what Hint.Arg contains.
const (
	HintAbortRestore       HintCode = "abort_restore"
	HintAbortUpgrade       HintCode = "abort_upgrade"
	HintAskForLogin        HintCode = "ask_for_login"
	HintBackUpForRestore   HintCode = "back_up_for_restore"
	HintBackUpForTest      HintCode = "back_up_for_test"
	HintChangeTLSInSteps   HintCode = "change_tls_in_steps" // the new value
	HintChooseBackupTool   HintCode = "choose_backup_tool"
	HintCreateAnotherToken HintCode = "create_another_token"
	HintCreateToken        HintCode = "create_token"
	HintDeleteAside        HintCode = "delete_aside"     // node name
	HintDisableFailover    HintCode = "disable_failover" // group
	HintEditAgain          HintCode = "edit_again"
	HintEnableFailover     HintCode = "enable_failover" // group
	HintEndMaintenance     HintCode = "end_maintenance" // group
	HintFailOver           HintCode = "fail_over"       // group
	HintFinishUpgrade      HintCode = "finish_upgrade"
	HintListBackups        HintCode = "list_backups"
	HintListDefects        HintCode = "list_defects"
	HintListPoints         HintCode = "list_points"
	HintListSlots          HintCode = "list_slots"
	HintMoveSite           HintCode = "move_site" // site
	HintRemoveNodes        HintCode = "remove_nodes"
	HintRemoveUsers        HintCode = "remove_users"
	HintRemoveLostGroup    HintCode = "remove_lost_group" // group
	HintRetireGroup        HintCode = "retire_group"      // group
	HintRevokeTokens       HintCode = "revoke_tokens"
	HintUpgradeCitus       HintCode = "upgrade_citus"
)

// withHint returns the refusal with a remedy. It sanitizes arg, which may come from the refused command.
func (r Result) withHint(code HintCode, arg any) Result {
	r.Hint = Hint{code, storedResultRule.sanitize(fmt.Sprint(arg))}
	return r
}
