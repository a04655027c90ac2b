package convert

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
	"matriarch/pgmanager/settings"
)

// workspace runs the temporary servers of both versions. Their configuration and their sockets are in a directory that
// only PostgreSQL's account can enter. They neither replicate nor archive.
type workspace struct {
	old, next *host.Host
	dir       string
	newDir    string // the data directory of the new version
	libraries string // the value of shared_preload_libraries
}

func (c *Converter) openWorkspace(major int, suffix string) (*workspace, error) {
	p, err := c.Data.Locate()
	if err != nil {
		return nil, err
	}
	old, oldErr := c.Host.WithVersion(c.Host.ReadMajorVersion(p.Path))
	next, nextErr := c.Host.WithVersion(major)
	if err := errors.Join(oldErr, nextErr); err != nil {
		return nil, err
	}
	values := c.Files.ReadNextStartValues()
	w := &workspace{old: old, next: next, newDir: p.Path + suffix, libraries: values["shared_preload_libraries"]}
	next.DataDir = w.newDir
	err = old.Account.Do(func() (err error) {
		w.dir, err = os.MkdirTemp("/tmp", "matriarch-upgrade-") // The path of a socket must be short.
		return err
	})
	if err != nil {
		return nil, err
	}
	if err := w.writeConfiguration(values); err != nil {
		w.close()
		return nil, err
	}
	return w, nil
}

func (w *workspace) close()                  { _ = w.old.RemoveAll(w.dir) }
func (w *workspace) path(name string) string { return filepath.Join(w.dir, name) }
func (w *workspace) configFile() string      { return w.path("postgresql.conf") }

// writeConfiguration writes the files of the temporary servers. Of the real server's values, it keeps the limits, the
// libraries and their parameters, because a schema may depend on them.
func (w *workspace) writeConfiguration(values map[string]string) error {
	maps.DeleteFunc(values, func(name, _ string) bool {
		isLimit := slices.ContainsFunc(settings.Limits, func(l settings.Limit) bool { return l.Name == name })
		isOfExtension := strings.Contains(name, ".") && !strings.HasPrefix(name, "citus.")
		return !isLimit && !isOfExtension && name != "shared_preload_libraries" && name != "dynamic_library_path"
	})
	maps.Copy(values, map[string]string{
		"hba_file": w.path("hba.conf"), "ident_file": os.DevNull, "listen_addresses": "",
		"unix_socket_directories": w.dir, "wal_level": "logical", "citus.recover_2pc_interval": "-1",
		"citus.node_conninfo": "sslmode=prefer", // Otherwise CREATE EXTENSION citus generates a certificate.
	})
	var conf []byte
	for name, value := range values {
		conf = fmt.Appendf(conf, "%s = %s\n", name, pgformat.QuoteSetting(value))
	}
	return errors.Join(w.old.ReplaceFile(w.configFile(), conf),
		w.old.ReplaceFile(w.path("hba.conf"), []byte("local all all trust\n")))
}

// querySingleUser runs statements of one line each, and then a query, in single-user mode in the data directory of h.
// It returns the query's only column. The rows pass through a file, because the server's output is not quoted.
func (w *workspace) querySingleUser(
	ctx context.Context, h *host.Host, database, statements, query string,
) (rows []string, err error) {
	sql := fmt.Sprintf("%s\nCOPY (SELECT encode(convert_to(v::text, 'SQL_ASCII'), 'hex') FROM (%s) q(v)) TO %s\n",
		statements, strings.ReplaceAll(query, "\n", " "), pgformat.QuoteLiteral(w.path("rows")))
	args := []string{"-c", "shared_preload_libraries=" + w.libraries}
	if h == w.next { // The new directory is synced once, at the end of the conversion.
		args = append(args, "-c", "fsync=off")
	}
	_, err = settings.RunSingleUserWith(ctx, h, h.DataDir, w.configFile(), database, sql, args...)
	if err != nil {
		return nil, fmt.Errorf("database %s: %w", database, err)
	}
	out, err := h.ReadConfFile(w.path("rows"))
	for line := range strings.FieldsSeq(string(out)) {
		row, decodeErr := hex.DecodeString(line)
		rows = append(rows, string(row))
		err = errors.Join(err, decodeErr)
	}
	return rows, err
}

// installUserSQL selects the role that initdb has created. pg_upgrade works only as that role. On an adopted server,
// Matriarch logs in as another one.
const installUserSQL = `SELECT rolname FROM pg_roles WHERE oid = 10`

// sessionEnvironment returns the variables of client programs that log in as the superuser. They override what the
// owner of a database may have set for it, and refuse a socket on which another account listens.
// With Citus, the sessions see this server's shards as ordinary tables, and do not reach other servers.
func sessionEnvironment(h *host.Host) []string {
	session := pgformat.Session(h.Tools().Version.Major(), map[string]string{
		"citus.show_shards_for_app_name_prefixes": "*", "citus.override_table_visibility": "off",
		"citus.enable_ddl_propagation": "off",
	})
	return []string{
		"PGUSER=" + h.Superuser, "PGOPTIONS=" + pgformat.Options(session), "PGREQUIREPEER=" + h.Account.Name,
	}
}
