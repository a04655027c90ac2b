package pgmanager

import (
	"context"
	"fmt"
	"strconv"
	"strings"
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
	args := []string{ // With -X none, the source would wait until its WAL is archived, possibly for ever.
		"-X", "fetch", "-c", "fast", "-w", "--no-manifest",
		"-h", up.Host, "-p", strconv.Itoa(up.Port), "-U", m.cfg.ReplicationUser,
	}
	if rate := up.Method.MaxRate; rate > 0 {
		args = append(args, fmt.Sprintf("--max-rate=%dk", rate>>10))
	}
	env := append(m.linkEnv(up, m.cfg.tls().Replication), pass...)
	var output checkOutput
	switch {
	case m.tools.Version.Major() >= 15:
		args = append(args, "--target=blackhole")
		check := tool{name: "pg_basebackup", args: args, env: env, end: syscall.SIGKILL, onLine: output.addLine}
		_, err = m.run(ctx, check)
	case len(src.spaces) == 0:
		script := []string{"/bin/sh", "-c", `exec pg_basebackup -Ft -D - "$@" >/dev/null`, "sh"}
		if _, err = m.RunProgram(ctx, append(script, args...), env, output.addLine); err != nil {
			err = fmt.Errorf("pg_basebackup: %w: %s", err, output.last)
		}
	default: // PostgreSQL 14 cannot send several tablespaces to standard output.
		m.log.Warn("the source of the clone cannot be checked in advance: that needs PostgreSQL 15")
	}
	if err != nil && (ctx.Err() != nil || !output.failedOnlyOnRecycledWAL()) {
		return fmt.Errorf("the data directory was not deleted, because %s cannot be cloned: %w; "+
			"if pages are damaged there, switch over to this node", up.address(), err)
	}
	return nil
}

// checkOutput collects what pg_basebackup reports. The program has one exit code for all failures.
type checkOutput struct {
	last                       string
	walRemoved, checksumErrors bool
}

func (o *checkOutput) addLine(line string) {
	o.last = line
	o.walRemoved = o.walRemoved || strings.Contains(line, "has already been removed") ||
		strings.Contains(line, "could not find WAL file") || strings.Contains(line, "could not find any WAL files")
	o.checksumErrors = o.checksumErrors || strings.Contains(line, "checksum verification fail")
}

// failedOnlyOnRecycledWAL reports whether the source has read all data files without an error, and has meanwhile
// recycled the WAL of the backup. That is no sign of damage, and a clone streams its WAL.
func (o *checkOutput) failedOnlyOnRecycledWAL() bool { return o.walRemoved && !o.checksumErrors }
