package rebuild

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// postInitStopTimeout is how long the shutdown checkpoint may take. The script may have loaded any amount of data.
const postInitStopTimeout = time.Hour

// runPostInit runs the post-init script against a temporary server in the new data directory dir, and then shuts that
// server down. Only PostgreSQL's OS account and root can connect to the server.
func (i *Initializer) runPostInit(ctx context.Context, dir, script string, serverArgs []string) error {
	h, hba := i.Host, filepath.Join(dir, "post_init_hba.conf")
	if err := h.Account.CheckControls(script); err != nil {
		return fmt.Errorf("cannot run the post-init script: %w", err)
	}
	if err := errors.Join(h.MakeRunDirs(), h.ReplaceFile(hba, []byte("local all all trust\n"))); err != nil {
		return err
	}
	args := slices.Concat([]string{"-D", dir}, serverArgs, host.SettingArgs(map[string]string{
		"hba_file": hba, "listen_addresses": "", "port": strconv.Itoa(CopyPort),
		"unix_socket_directories": h.SocketDir, "unix_socket_permissions": "0700",
		"logging_collector": "off", "log_min_messages": "fatal", "log_min_error_statement": "panic",
		"citus.node_conninfo": "sslmode=prefer", // Otherwise CREATE EXTENSION citus generates a certificate.
	}))
	running, stopServer := context.WithCancel(ctx)
	defer stopServer()
	exited, serverLog := make(chan struct{}), &host.TailWriter{}
	go func() {
		defer close(exited)
		defer stopServer()
		// The control file shows whether the server has shut down cleanly.
		server := host.Command{Args: args, Env: host.ServerVariables()}
		_, _ = h.Execute(running, h.Tools().Path("postgres"), server, postInitStopTimeout, serverLog)
	}()
	err := i.runScriptWhenReady(running, dir, script)
	hasExitedEarly := running.Err() != nil && ctx.Err() == nil
	stopServer()
	<-exited
	if hasExitedEarly {
		return fmt.Errorf("the server for the post-init script has exited: %s", serverLog)
	}
	if err != nil {
		return err
	}
	control, err := h.ControlDataOf(ctx, dir)
	if err == nil && control.State != "shut down" {
		err = fmt.Errorf("the server for the post-init script did not shut down cleanly: %s", serverLog)
	}
	return errors.Join(err, h.RemoveFile(hba))
}

// runScriptWhenReady waits for the server in dir, and runs the script. As in Patroni, the script's argument is a
// superuser's connection string.
func (i *Initializer) runScriptWhenReady(ctx context.Context, dir, script string) error {
	h, port := i.Host, strconv.Itoa(CopyPort)
	err := poll.Until(ctx, poll.Interval, func() (bool, error) {
		content, _ := h.ReadSmallFile(filepath.Join(dir, "postmaster.pid")) // The file appears during the start.
		pidFile, _ := pgformat.ParsePidFile(content)
		return pidFile.Status == "ready", nil
	})
	if err != nil {
		return fmt.Errorf("could not start a server for the post-init script: %w", err)
	}
	conninfo := pgformat.Conninfo{"host": h.SocketDir, "port": port, "user": h.Superuser, "dbname": host.MaintenanceDB}
	return h.RunHook(ctx, "post_init", []string{script, conninfo.String()}, []string{
		"PGHOST=" + h.SocketDir, "PGPORT=" + port, "PGUSER=" + h.Superuser, "PGDATABASE=" + host.MaintenanceDB,
		"PATH=" + h.Tools().Dir + ":" + os.Getenv("PATH"),
	})
}
