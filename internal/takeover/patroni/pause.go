package patroni

import (
	"context"
	"net/http"
	"path/filepath"
)

// PauseState says how certainly a Patroni would leave PostgreSQL running when it is stopped.
//
// Only Patroni's main loop decides that, and the REST API can report a pause one cycle before the loop has seen it.
// Patroni saves its dynamic configuration at the end of each cycle. A pause is therefore written in two steps: a
// member that saves the second step after the first has completed a whole cycle in between.
type PauseState string

// These are the states of a pause, in order.
const (
	Resumed        PauseState = "resumed"
	PauseRequested PauseState = "pause requested"
	PauseConfirmed PauseState = "pause confirmed"
)

// confirmationKey is the key in the dynamic configuration that marks the second step. Patroni ignores it.
const confirmationKey = "matriarch_pause_confirmed"

// SetPauseState writes a group's state to Patroni's store. It does not wait until the members have noticed.
func (c Client) SetPauseState(ctx context.Context, state PauseState) error {
	values := map[bool]string{true: "true", false: "null"}
	body := `{"pause": ` + values[state != Resumed] + `, "` + confirmationKey + `": ` +
		values[state == PauseConfirmed] + "}"
	_, err := c.call(ctx, http.MethodPatch, "/config", []byte(body))
	return err
}

// ReadSavedPauseState returns the state that this member saved at the end of its last cycle. An unreadable file counts
// as Resumed.
func (c Client) ReadSavedPauseState() PauseState {
	switch saved := c.readSavedConfig(); {
	case !saved.IsTrue("pause"):
		return Resumed
	case saved.IsTrue(confirmationKey):
		return PauseConfirmed
	}
	return PauseRequested
}

// readSavedConfig returns the dynamic configuration of this member's last cycle, or nil if the file is unreadable.
func (c Client) readSavedConfig() Config {
	text, _ := c.Account.ReadFile(filepath.Join(c.Config["postgresql.data_dir"], "patroni.dynamic.json"),
		maxDocumentSize)
	saved, _ := ParseConfig(text)
	return saved
}
