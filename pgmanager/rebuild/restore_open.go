package rebuild

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"syscall"

	"matriarch/pgmanager/host"
)

// StartCopy runs a read-only server on the finished restored copy, which can then no longer be installed. The server is
// as isolated as during recovery, admits only Matriarch and superuser, and has the additional settings in extra. The
// function wait returns when the server has exited, and reports an error unless that is because ctx has ended.
func (r *Restorer) StartCopy(
	ctx context.Context, superuser string, extra map[string]string,
) (wait func() error, err error) {
	dir, control, _, err := r.inspectCopy(ctx)
	if err != nil {
		return nil, err
	}
	_, err = r.Staging.prepareRecovery(dir, "trust", superuser)
	if err = errors.Join(err, r.Host.RemoveFile(filepath.Join(dir, "recovery.signal"))); err != nil {
		return nil, err
	}
	values := r.Staging.isolatedSettings(dir)
	maps.Copy(values, r.Staging.dataSettings(dir, control, len(r.Host.ReadReplicationOrigins(dir))))
	values["default_transaction_read_only"], values["dynamic_shared_memory_type"] = "on", "mmap"
	maps.Copy(values, extra)
	ended := make(chan error, 1)
	go func() {
		args := append([]string{"-D", dir}, host.SettingArgs(values)...)
		_, err := r.Host.Run(ctx, host.Command{Name: "postgres", Args: args, CancelSignal: syscall.SIGQUIT})
		ended <- err
	}()
	if err := r.awaitPromotion(ctx, dir, ended); err != nil {
		return nil, fmt.Errorf("could not start the restored copy: %w", err)
	}
	return func() error {
		if err := <-ended; ctx.Err() == nil {
			return errors.Join(errors.New("a server of the copy has exited"), err)
		}
		return nil
	}, nil
}
