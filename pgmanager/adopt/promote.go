package adopt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"strings"
	"sync/atomic"
	"time"

	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

// CheckSource asks the hosts in a standby's primary_conninfo whether they have stopped. It returns an error if one of
// them answers, unless that host proves to be a standby too. A host that does not answer may be merely unreachable.
func (ad *Adopter) CheckSource(ctx context.Context, a Adoption) error {
	conninfo, err := pgformat.ParseConninfo(a.configured["primary_conninfo"])
	if err != nil {
		return fmt.Errorf("primary_conninfo: %w", err)
	}
	for _, server := range splitHosts(conninfo) {
		if err := ad.checkNotPrimary(ctx, server); err != nil {
			return fmt.Errorf("the server at %s %w", cmp.Or(server["host"], server["hostaddr"]), err)
		}
	}
	return nil
}

const defaultPort = 5432

// splitHosts returns one connection string for each host of a connection string.
func splitHosts(all pgformat.Conninfo) (servers []pgformat.Conninfo) {
	if len(all) == 0 {
		return nil
	}
	for i := range strings.Split(cmp.Or(all["host"], all["hostaddr"]), ",") {
		server := maps.Clone(all)
		for _, key := range []string{"host", "hostaddr", "port"} {
			if values := strings.Split(all[key], ","); len(values) > 1 {
				server[key] = values[min(i, len(values)-1)]
			}
		}
		servers = append(servers, server)
	}
	return servers
}

// checkNotPrimary returns an error unless a server does not answer, or is a standby. It logs in like a walreceiver.
func (ad *Adopter) checkNotPrimary(ctx context.Context, server pgformat.Conninfo) error {
	const noResponse = 2 // This is an exit code of pg_isready.
	address := pgformat.Conninfo{"host": server["host"], "hostaddr": server["hostaddr"], "port": server["port"]}
	_, err := ad.Host.RunTool(ctx, "pg_isready", "--dbname", address.String())
	if exit, hasExited := errors.AsType[*exec.ExitError](err); hasExited && exit.ExitCode() == noResponse {
		return nil
	}
	maps.Copy(server, pgformat.Conninfo{"replication": "true", "target_session_attrs": "any", "connect_timeout": "5"})
	remote := Adopter{Host: ad.Host, Login: server}
	isStandby, err := remote.Psql(ctx, Adoption{Port: defaultPort}, nil, "SHOW in_hot_standby;\n")
	switch {
	case err != nil:
		return fmt.Errorf("is running, and may be a primary: %w; stop it", err)
	case isStandby != "on":
		return errors.New("is still running as a primary: stop its manager, and shut it down cleanly")
	}
	return nil
}

// replaySQL returns whether a standby's replay has ended, and its position. Replay never reaches the end of an
// incomplete last record, and waiting does not help if it is delayed or paused.
const replaySQL = `SELECT concat(pg_last_wal_replay_lsn() >= pg_last_wal_receive_lsn() OR EXISTS (
	SELECT FROM pg_stat_activity WHERE backend_type = 'startup'
	AND wait_event IN ('RecoveryRetrieveRetryInterval', 'RecoveryApplyDelay', 'RecoveryPause')),
	' ', pg_last_wal_replay_lsn());
`

// awaitReplay waits until a standby has replayed the WAL that it has received, or its replay stands still.
func (ad *Adopter) awaitReplay(ctx context.Context, a Adoption) error {
	var replayed atomic.Value // The value is an LSN as text.
	err := poll.WhileAdvancing(ctx, catchUpTimeout, replayed.Load, func(ctx context.Context) error {
		return poll.Until(ctx, poll.Interval, func() (bool, error) {
			row, err := ad.Psql(ctx, a, ad.Host.SessionSettings("psql"), replaySQL)
			hasEnded, lsn, _ := strings.Cut(row, " ")
			replayed.Store(lsn)
			return hasEnded == "t", err
		})
	})
	if _, isStalled := errors.AsType[*poll.StalledError](err); isStalled {
		return nil
	}
	return err
}

// FindShutdown returns the time of the shutdown checkpoint with which a standby's WAL ends. The time is zero if the WAL
// ends otherwise, or is not being replayed. The standby may then be missing commits of its source.
func (ad *Adopter) FindShutdown(ctx context.Context, a Adoption) (at time.Time, err error) {
	defer errutil.WrapResult(&err, "could not find the standby's last checkpoint")
	if err := ad.awaitReplay(ctx, a); err != nil { // A shutdown waits only until the standbys have flushed its WAL.
		return at, err
	}
	// The restartpoint stores the last replayed checkpoint in pg_control.
	text, err := ad.Psql(ctx, a, ad.Host.SessionSettings("psql"),
		"CHECKPOINT;\nSELECT to_json(checkpoint_time) FROM pg_control_checkpoint();\n")
	if err != nil {
		return at, err
	}
	control, err := ad.Host.ControlData(ctx)
	if err != nil || control.Redo != control.Checkpoint { // Any other checkpoint begins before its record.
		return at, err
	}
	end, err := ad.WAL.CheckpointEnd(control)
	wal, walErr := ad.WAL.Summarize(ctx)
	err = cmp.Or(err, walErr)
	if err == nil && wal.End == end {
		err = at.UnmarshalJSON([]byte(text))
	}
	return at, err
}

// promotionMarker names a file that the data directory has from Promote until the end of Adopt.
const promotionMarker = "matriarch.promoting"

// isolatingSettings let a standby end its recovery in single-user mode. Until Matriarch removes them, they keep the
// server from writing to the source's archive, and from switching to a WAL segment that no other standby has.
const isolatingSettings = `
archive_mode = 'off'
restore_command = 'exit 1'
hot_standby = 'off'
recovery_min_apply_delay = 0
`

// Promote stops a standby, and promotes it to a new timeline in single-user mode, where it has no network and loads no
// library. It then runs detachSQL in every database. The server stays stopped. The call can be repeated.
func (ad *Adopter) Promote(ctx context.Context, a Adoption, detachSQL string) (err error) {
	defer errutil.WrapResult(&err, "could not promote the standby")
	h := ad.Host
	if a.Running {
		if _, err := h.RunTool(ctx, "pg_ctl", "stop", "-m", "fast", "-t", "3600", "-D", h.DataDir); err != nil {
			return err
		}
		a.Running = false
	}
	if a.IsStandby {
		control, err := h.ControlData(ctx)
		if err != nil {
			return err
		}
		if err := ad.WAL.CompleteFirstSegment(control.SegmentSize); err != nil {
			return err
		}
		_, err = h.EditFile(h.DataPath(host.AutoConfName), func(conf []byte) []byte {
			return append(conf, isolatingSettings...)
		})
		err = errors.Join(err, h.ReplaceFile(h.DataPath(promotionMarker), nil),
			h.ReplaceFile(h.DataPath("recovery.signal"), nil))
		if err != nil {
			return err
		}
		if err := h.RemoveFile(h.DataPath("standby.signal")); err != nil {
			return err
		}
	}
	return ad.runInAllDatabases(ctx, a, "detach Citus from the former servers", detachSQL)
}
