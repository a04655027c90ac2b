package fsm

import "fmt"

// Hint is the remedy for a refusal. This package does not know the command line; wording.Hint names the command.
type Hint struct {
	Code HintCode `json:"code"`
	Arg  string   `json:"arg,omitempty"`
}

// HintCode identifies a remedy.
type HintCode string

// These are the remedies. A comment names the argument.
const (
	HintAbortOtherRestore  HintCode = "abort_other_restore"
	HintAbortRestore       HintCode = "abort_restore"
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
	HintRemoveUsers        HintCode = "remove_users"
	HintRetireGroup        HintCode = "retire_group" // group
	HintRevokeTokens       HintCode = "revoke_tokens"
)

// withHint adds a remedy to a refusal. The argument may come from the command, so it is sanitized.
func (r Result) withHint(code HintCode, arg any) Result {
	r.Hint = Hint{code, storedResultRule.sanitize(fmt.Sprint(arg))}
	return r
}
