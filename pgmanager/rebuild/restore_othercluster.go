package rebuild

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"matriarch/internal/util/message"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// RemoveOriginSettings edits the configuration files in an unpacked backup of another cluster, before any server runs
// on it. It removes the settings that refer to the original cluster, and returns their names.
func (r *Restorer) RemoveOriginSettings(dir string) (removed []string, err error) {
	if major := r.Host.ReadMajorVersion(dir); major != r.Host.Tools().Version.Major() {
		return nil, message.Errorf("the backup is from PostgreSQL %d, but the programs in %s are version %s:"+
			"\nHINT: choose the matching directory with --pg-bin", major, r.Host.Tools().Dir, r.Host.Tools().Version)
	}
	for _, name := range []string{"postgresql.conf", host.AutoConfName} {
		path := filepath.Join(dir, name)
		old, err := r.Host.ReadConfFile(path)
		if errutil.IgnoreNotExist(err) != nil {
			return nil, err
		}
		kept, gone := pgformat.FilterForRestoredCopy(old)
		removed = append(removed, gone...)
		// The file may be a link to the original's.
		if err := errors.Join(r.Host.RemoveFile(path), r.Host.ReplaceFile(path, kept)); err != nil {
			return nil, err
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(removed))), nil
}

// InstallOtherClusterCopy completes the restore of another cluster's backup. It sets this cluster's passwords for
// Matriarch's roles in the restored copy, and renames the copy to become the data directory, which must be empty.
func (r *Restorer) InstallOtherClusterCopy(ctx context.Context) error {
	dir, err := r.Data.RestoreDir()
	if err != nil {
		return err
	}
	var sql strings.Builder
	for role, password := range map[string]string{
		r.Host.Superuser: r.Host.SuperuserPassword, pgformat.ManagerRole: r.Host.SuperuserPassword,
		r.Host.ReplicationUser: r.Host.ReplicationPassword,
	} {
		v, err := host.NewVerifier(password)
		if err != nil {
			return err
		}
		fmt.Fprintf(&sql, "UPDATE pg_authid SET rolpassword = %s WHERE rolname = %s;\n", pgformat.QuoteLiteral(v),
			pgformat.QuoteLiteral(role))
	}
	err = r.Host.RemoveFile(filepath.Join(dir, "standby.signal"))
	if err == nil {
		err = r.runSingleInCopy(ctx, dir, sql.String())
	}
	if err = errors.Join(err, r.Host.WriteStandbySignal(dir)); err != nil {
		return fmt.Errorf("could not set the passwords in the restored copy: %w", err)
	}
	id, err := host.SystemIDOf(r.Host.Account, dir)
	if err == nil {
		err = r.State.Update(func(l *host.LocalState) error {
			l.RestoredCopy, l.SystemID = "", id
			return nil
		})
	}
	if err != nil {
		return err
	}
	return r.Data.MoveIntoPlace(dir)
}

// runSingleInCopy runs SQL in single-user mode on the restored copy in dir.
//
// It then adds the parameters that this data always requires, such as track_commit_timestamp, at the top of
// postgresql.conf, where any later line overrides them. The backup's own files may be missing these parameters, because
// the original cluster may have stored them in Raft or in a file outside the data directory.
func (r *Restorer) runSingleInCopy(ctx context.Context, dir, sql string) error {
	control, err := r.Host.ControlDataOf(ctx, dir)
	if err != nil {
		return err
	}
	values := r.Staging.dataSettings(dir, control, len(r.Host.ReadReplicationOrigins(dir)))
	if _, err := settings.RunSingleUserWith(ctx, r.Host, dir, os.DevNull, host.MaintenanceDB, sql,
		host.SettingArgs(values)...); err != nil {
		return err
	}
	path := filepath.Join(dir, "postgresql.conf")
	content, err := r.Host.ReadConfFile(path)
	if err != nil {
		return err
	}
	lasting := controlFileSettings(control)
	if value, ok := values[settings.OriginLimit]; ok {
		lasting[settings.OriginLimit] = value
	}
	var top []byte
	for _, name := range slices.Sorted(maps.Keys(lasting)) {
		top = append(top, name+" = "+pgformat.QuoteSetting(lasting[name])+"\n"...)
	}
	return r.Host.ReplaceFile(path, append(top, content...))
}
