package pgmanager

import (
	"context"
	"fmt"
	"strconv"
	"syscall"
)

// checkSourceReadable takes a base backup of the source and discards it. It fails where a clone would fail: on a page
// with a wrong checksum, or on a file that the source cannot read.
func (m *Manager) checkSourceReadable(ctx context.Context, up Upstream, src source) error {
	pass, done, err := m.toolPass(up, m.cfg.ReplicationUser)
	if err != nil {
		return err
	}
	defer done()
	args := []string{
		"-X", "none", "-c", "fast", "-w", "--no-manifest",
		"-h", up.Host, "-p", strconv.Itoa(up.Port), "-U", m.cfg.ReplicationUser,
	}
	if rate := up.Method.MaxRate; rate > 0 {
		args = append(args, fmt.Sprintf("--max-rate=%dk", rate>>10))
	}
	env := append(m.linkEnv(up, m.cfg.tls().Replication), pass...)
	switch {
	case m.tools.Version.Major() >= 15:
		args = append(args, "--target=blackhole")
		_, err = m.run(ctx, tool{name: "pg_basebackup", args: args, env: env, end: syscall.SIGKILL})
	case len(src.spaces) == 0:
		script := []string{"/bin/sh", "-c", `exec pg_basebackup -Ft -D - "$@" >/dev/null`, "sh"}
		var last string
		if _, err = m.RunProgram(ctx, append(script, args...), env, func(line string) { last = line }); err != nil {
			err = fmt.Errorf("pg_basebackup: %w: %s", err, last)
		}
	default: // PostgreSQL 14 cannot send several tablespaces to standard output.
		m.log.Warn("the source of the clone cannot be checked in advance: that needs PostgreSQL 15")
	}
	if err != nil {
		return fmt.Errorf("the data directory was not deleted, because %s cannot be cloned: %w; "+
			"if pages are damaged there, switch over to this node", up.address(), err)
	}
	return nil
}
