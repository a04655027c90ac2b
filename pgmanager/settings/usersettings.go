package settings

import (
	"cmp"
	"errors"
	"path/filepath"
	"strings"

	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// maxIncludeDepth is how deep PostgreSQL follows includes.
const maxIncludeDepth = 10

// Reader collects the settings in configuration files, and in the files that they include. It skips a file that
// cannot be read, which PostgreSQL reports itself.
type Reader struct {
	Account  osuser.Account
	skip     string // a file that is not read
	Budget   int64  // how many more bytes may be read; includes can repeat a file without end
	Settings []pgformat.Setting
}

// Read adds the settings of a file and its includes. depth is 0 for a top-level file.
func (r *Reader) Read(file string, depth int) {
	const costOfOpen = 1 << 10 // bytes; so empty files use up the budget too
	r.Budget -= costOfOpen
	if r.Budget < 0 || depth > maxIncludeDepth || file == r.skip {
		return
	}
	content, err := r.Account.ReadFile(file, r.Budget)
	if errors.Is(err, osuser.ErrTooLarge) {
		r.Budget = 0
	}
	r.Budget -= int64(len(content))
	for _, s := range pgformat.ParseFile(content) {
		path := host.ResolvePath(filepath.Dir(file), s.Value)
		switch s.Name {
		case "include", "include_if_exists":
			r.Read(path, depth+1)
		case "include_dir":
			r.readDir(path, depth+1)
		default:
			r.Settings = append(r.Settings, s)
		}
	}
}

func (r *Reader) readDir(dir string, depth int) {
	entries, _ := r.Account.ReadDir(dir)
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), ".conf") {
			r.Read(filepath.Join(dir, e.Name()), depth)
		}
	}
}

// ReadUserSettings returns the settings in postgresql.auto.conf, postgresql.conf and their included files, followed by
// the node's saved cluster parameters. A name may occur more than once. hba has the saved pg_hba.conf lines of the
// cluster. The function needs neither a running server nor PostgreSQL's programs, and skips files that it cannot read.
func ReadUserSettings(cfg host.Config) (settings []pgformat.Setting, hba []string) {
	const budget = 2 << 20 // bytes
	as, err := host.AccountFor(cfg.User, cfg.DataDir)
	if err != nil {
		return nil, nil
	}
	record, _ := host.ReadAdoptionRecord(cfg)
	r := Reader{Account: as, skip: cfg.ManagedFile(), Budget: budget}
	r.Read(cfg.DataPath(host.AutoConfName), 0)
	r.Read(cmp.Or(record.ConfigFile, cfg.DataPath("postgresql.conf")), 0)
	cluster, err := readClusterParameters(cfg)
	if err != nil || cluster == nil {
		return r.Settings, nil
	}
	for name, value := range cluster.Parameters {
		r.Settings = append(r.Settings, pgformat.Setting{Name: name, Value: value})
	}
	return r.Settings, cluster.HBA
}
