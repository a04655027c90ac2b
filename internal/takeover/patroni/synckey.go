package patroni

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"matriarch/internal/util/poll"
)

// These keys are in the dynamic configuration only during ResetSyncKey. Patroni ignores them.
const (
	suspendedModeKey = "matriarch_synchronous_mode" // the value that synchronous_mode gets back
	cycleKey         = "matriarch_cycle"            // shows that the main loop has run: see PauseState
)

// ResetSyncKey makes the leader's Patroni delete the store's /sync key. Patroni 3 never replaces a key that names
// another leader and no standby, and then cannot fail over. The API has only one way to delete the key, which is to
// turn synchronous_mode off for one cycle. The caller must therefore have pinned synchronous_standby_names.
func (c Client) ResetSyncKey(ctx context.Context) error {
	dynamic, err := c.FetchDynamicConfig(ctx)
	for cycle := 0; cycle < 2 && err == nil; cycle++ { // The second patch proves that a whole cycle has run.
		err = c.patchAndAwaitCycle(ctx, strconv.Itoa(cycle), fmt.Sprintf(`{"synchronous_mode": false, %q: %q, %q: %d}`,
			suspendedModeKey, dynamic["synchronous_mode"], cycleKey, cycle))
	}
	if ctx.Err() != nil { // The mode must be restored even after a timeout.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
		defer cancel()
	}
	return errors.Join(err, c.RestoreSynchronousMode(ctx))
}

// RestoreSynchronousMode turns synchronous_mode on again, if ResetSyncKey has turned it off.
func (c Client) RestoreSynchronousMode(ctx context.Context) error {
	dynamic, err := c.FetchDynamicConfig(ctx)
	mode := dynamic[suspendedModeKey]
	if err != nil || mode == "" {
		return err
	}
	if mode != "true" {
		mode = strconv.Quote(mode)
	}
	return c.patchAndAwaitCycle(ctx, "",
		fmt.Sprintf(`{"synchronous_mode": %s, %q: null, %q: null}`, mode, suspendedModeKey, cycleKey))
}

// patchAndAwaitCycle changes the dynamic configuration, and waits until this member has saved the given cycleKey.
func (c Client) patchAndAwaitCycle(ctx context.Context, cycle, patch string) error {
	if _, err := c.call(ctx, http.MethodPatch, "/config", []byte(patch)); err != nil {
		return err
	}
	return poll.Until(ctx, poll.Interval, func() (bool, error) { return c.readSavedConfig()[cycleKey] == cycle, nil })
}
