package adopt

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// Source is what a standby knows about the foreign primary that it has followed.
type Source struct {
	// StoppedAt is the time of the shutdown checkpoint with which the standby's WAL ends. It is zero if the WAL ends
	// otherwise, or has not been replayed. The standby may then lack commits.
	StoppedAt time.Time
	// Silent lists the hosts of primary_conninfo that do not answer. They may be stopped, or merely unreachable.
	Silent []string
}

// InspectSource asks a running standby and the hosts of its primary_conninfo whether the primary has shut down. It
// returns an error if one of those hosts answers, unless that host proves to be a standby too.
func (ad *Adopter) InspectSource(ctx context.Context, a Adoption) (source Source, err error) {
	var standby struct {
		Conninfo     string    `json:"conninfo"`
		CheckpointAt time.Time `json:"at"`
	}
	// The restartpoint stores the last replayed checkpoint in pg_control.
	out, err := ad.Psql(ctx, a, ad.Host.SessionSettings("psql"), "CHECKPOINT;\nSELECT json_build_object('conninfo', "+
		"current_setting('primary_conninfo'), 'at', checkpoint_time) FROM pg_control_checkpoint();\n")
	if err == nil {
		err = json.Unmarshal([]byte(out), &standby)
	}
	if err != nil {
		return source, fmt.Errorf("could not query the standby: %w", err)
	}
	conninfo, err := pgformat.ParseConninfo(standby.Conninfo)
	if err != nil {
		return source, fmt.Errorf("primary_conninfo: %w", err)
	}
	for _, server := range splitHosts(conninfo) {
		address := cmp.Or(server["host"], server["hostaddr"]) + ":" + cmp.Or(server["port"], strconv.Itoa(defaultPort))
		if isSilent, err := ad.checkNotPrimary(ctx, server); err != nil {
			return source, fmt.Errorf("the server at %s %w", address, err)
		} else if isSilent {
			source.Silent = append(source.Silent, address)
		}
	}
	hasShutDown, err := ad.endsWithShutdown(ctx)
	if hasShutDown {
		source.StoppedAt = standby.CheckpointAt
	}
	return source, err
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

// checkNotPrimary returns an error unless a server does not answer, or is a standby. It logs in as the walreceiver does.
func (ad *Adopter) checkNotPrimary(ctx context.Context, server pgformat.Conninfo) (isSilent bool, err error) {
	const noResponse = 2 // This is an exit code of pg_isready.
	address := pgformat.Conninfo{"host": server["host"], "hostaddr": server["hostaddr"], "port": server["port"]}
	_, err = ad.Host.RunTool(ctx, "pg_isready", "--dbname", address.String())
	if exit, hasExited := errors.AsType[*exec.ExitError](err); hasExited && exit.ExitCode() == noResponse {
		return true, nil
	}
	maps.Copy(server, pgformat.Conninfo{"replication": "true", "target_session_attrs": "any", "connect_timeout": "5"})
	remote := Adopter{Host: ad.Host, Login: server}
	isStandby, err := remote.Psql(ctx, Adoption{Port: defaultPort}, nil, "SHOW in_hot_standby;\n")
	switch {
	case err != nil:
		return false, fmt.Errorf("is running, and may be a primary: %w; stop it", err)
	case isStandby != "on":
		return false, errors.New("is still running as a primary: stop its manager, and shut it down cleanly")
	}
	return false, nil
}

// endsWithShutdown reports whether the checkpoint in pg_control is a shutdown checkpoint, and the last WAL record.
func (ad *Adopter) endsWithShutdown(ctx context.Context) (bool, error) {
	control, err := ad.Host.ControlData(ctx)
	if err != nil || control.Redo != control.Checkpoint { // Any other checkpoint begins before its record.
		return false, err
	}
	end, err := ad.WAL.CheckpointEnd(control)
	if err != nil {
		return false, err
	}
	wal, err := ad.WAL.Summarize(ctx)
	return wal.End == end, err
}

// promotionMarker is the name of a file that the data directory has from the beginning of Promote to the end of Adopt.
const promotionMarker = "matriarch.promoting"

// IsPromoting reports whether Promote has passed the point of no return, but Adopt has not completed.
func (ad *Adopter) IsPromoting() bool {
	return ad.Host.Exists(ad.Host.DataPath(promotionMarker)) && !ad.Host.HasStandbySignal()
}

// Promote stops a standby, and promotes it to a new timeline in single-user mode, where it has no network and loads no
// library. It then runs detachSQL in every database. The server stays stopped. The call can be repeated.
func (ad *Adopter) Promote(ctx context.Context, a Adoption, detachSQL string) (err error) {
	defer errutil.WrapResult(&err, "could not promote the standby")
	h := ad.Host
	a.Running, a.ConfigFile = false, cmp.Or(a.ConfigFile, ad.findConfigFile())
	if _, isRunning := h.Postmaster.Running(); isRunning {
		if _, err := h.RunTool(ctx, "pg_ctl", "stop", "-m", "fast", "-t", "3600", "-D", h.DataDir); err != nil {
			return err
		}
	}
	if h.HasStandbySignal() {
		if err := ad.leaveStandbyMode(); err != nil {
			return err
		}
	}
	control, err := h.ControlData(ctx)
	if err != nil {
		return err
	}
	_, err = settings.RunSingleUserWith(ctx, h, h.DataDir, a.ConfigFile, host.MaintenanceDB, "SELECT 1;\n",
		host.SettingArgs(map[string]string{
			"restore_command": "exit 1", "hot_standby": "off", "recovery_min_apply_delay": "0",
			"max_prepared_transactions": strconv.Itoa(control.MaxPreparedXacts),
		})...)
	if err != nil {
		return err
	}
	return ad.runInAllDatabases(ctx, a, "detach Citus from the former servers", detachSQL)
}

// leaveStandbyMode makes the next start of a stopped standby end its recovery. Until Matriarch configures the server, it
// must neither write to the source's archive, nor remove the WAL that the source's other standbys need.
func (ad *Adopter) leaveStandbyMode() error {
	h := ad.Host
	_, err := h.EditFile(h.DataPath(host.AutoConfName), func(conf []byte) []byte {
		return append(conf, "\narchive_mode = 'off'\n"...)
	})
	err = errors.Join(err, h.ReplaceFile(h.DataPath(promotionMarker), nil),
		h.ReplaceFile(h.DataPath("recovery.signal"), nil))
	if err != nil {
		return err
	}
	return h.RemoveFile(h.DataPath("standby.signal"))
}
