package rebuild

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgconf"
	"matriarch/pgmanager/settings"
)

// SeparateFromOrigin prepares an unpacked backup of another cluster before any server runs on it. It removes the
// settings that refer to that cluster, and returns their names.
func (r *Restorer) SeparateFromOrigin(dir string) (removed []string, err error) {
	if major := r.host.MajorOf(dir); major != r.host.Tools.Version.Major() {
		return nil, fmt.Errorf("the backup is of PostgreSQL %d, the programs in %s are %s: name the right directory with --pg-bin", major, r.host.Tools.Dir, r.host.Tools.Version)
	}
	for _, name := range []string{"postgresql.conf", host.AutoConfName} {
		path := filepath.Join(dir, name)
		old, err := r.host.ReadConfFile(path)
		if errutil.IgnoreNotExist(err) != nil {
			return nil, err
		}
		kept, gone := pgconf.ForCopy(old)
		removed = append(removed, gone...)
		// The file may be a link to the original's.
		if err := errors.Join(r.host.RemoveFile(path), r.host.ReplaceFile(path, kept)); err != nil {
			return nil, err
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(removed))), nil
}

// InstallSeparateCopy gives Matriarch's roles in the finished copy of another cluster the passwords of this cluster,
// and puts the copy in the place of an empty data directory.
func (r *Restorer) InstallSeparateCopy(ctx context.Context) error {
	p, err := r.data.Locate()
	if err != nil {
		return err
	}
	dir, sql := p.Path+datadir.RestoreSuffix, ""
	for role, password := range map[string]string{
		r.host.Superuser: r.host.SuperuserPassword, pgconf.ManagerRole: r.host.SuperuserPassword,
		r.host.ReplicationUser: r.host.ReplicationPassword,
	} {
		v, err := host.NewVerifier(password)
		if err != nil {
			return err
		}
		sql += fmt.Sprintf("UPDATE pg_authid SET rolpassword = %s WHERE rolname = %s;\n", pgconf.QuoteLiteral(v),
			pgconf.QuoteLiteral(role))
	}
	if err = r.host.RemoveFile(filepath.Join(dir, "standby.signal")); err == nil {
		err = r.runSingleInCopy(ctx, dir, sql)
	}
	if err = errors.Join(err, r.host.WriteStandbySignal(dir)); err != nil {
		return fmt.Errorf("set the passwords of the copy: %w", err)
	}
	id, err := host.SystemIDOf(r.host.Account, dir)
	if err == nil {
		err = r.state.Update(func(l *host.LocalState) error {
			l.RestoredCopy, l.SystemID = "", id
			return nil
		})
	}
	if err != nil {
		return err
	}
	return r.data.MoveIn(dir)
}

// runSingleInCopy runs SQL in the finished copy with the settings that its data needs. It also puts those that the
// later server needs at the top of postgresql.conf, where any other value overrides them: the original may have had
// them in its control plane, or in a file outside of the data directory.
func (r *Restorer) runSingleInCopy(ctx context.Context, dir, sql string) error {
	control, err := r.host.ControlDataOf(ctx, dir)
	if err != nil {
		return err
	}
	values := r.staging.dataSettings(dir, control, len(r.host.ReadOrigins(dir)))
	if _, err := settings.RunSingleUserWith(ctx, r.host, dir, os.DevNull, host.MaintenanceDB, sql,
		host.SettingArgs(values)...); err != nil {
		return err
	}
	path := filepath.Join(dir, "postgresql.conf")
	content, err := r.host.ReadConfFile(path)
	if err != nil {
		return err
	}
	lasting := formatSettings(control)
	if value, ok := values[settings.OriginLimit]; ok {
		lasting[settings.OriginLimit] = value
	}
	var top []byte
	for _, name := range slices.Sorted(maps.Keys(lasting)) {
		top = append(top, name+" = "+pgconf.QuoteSetting(lasting[name])+"\n"...)
	}
	return r.host.ReplaceFile(path, append(top, content...))
}
