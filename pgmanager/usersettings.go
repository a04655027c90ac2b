package pgmanager

import (
	"cmp"
	"errors"
	"path/filepath"
	"strings"

	"matriarch/internal/account"
	"matriarch/pgmanager/pgconf"
)

// maxIncludeDepth is how deep PostgreSQL follows includes.
const maxIncludeDepth = 10

// settingsReader collects the settings in configuration files, and in the files that they include. It skips a file that
// cannot be read, which PostgreSQL reports itself.
type settingsReader struct {
	as       account.Account
	skip     string // a file that is not read
	budget   int64  // how many more bytes may be read; includes can repeat a file without end
	settings []pgconf.Setting
}

func (r *settingsReader) read(file string, depth int) {
	const costOfOpen = 1 << 10 // bytes; so empty files use up the budget too
	if r.budget -= costOfOpen; r.budget < 0 || depth > maxIncludeDepth || file == r.skip {
		return
	}
	content, err := r.as.ReadFile(file, r.budget)
	if errors.Is(err, account.ErrTooLarge) {
		r.budget = 0
	}
	r.budget -= int64(len(content))
	for _, s := range pgconf.ParseFile(content) {
		path := s.Value
		if !filepath.IsAbs(path) {
			path = filepath.Join(filepath.Dir(file), path)
		}
		switch s.Name {
		case "include", "include_if_exists":
			r.read(path, depth+1)
		case "include_dir":
			r.readDir(path, depth+1)
		default:
			r.settings = append(r.settings, s)
		}
	}
}

func (r *settingsReader) readDir(dir string, depth int) {
	entries, _ := r.as.ReadDir(dir)
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), ".conf") {
			r.read(filepath.Join(dir, e.Name()), depth)
		}
	}
}

// ReadUserSettings returns the settings in postgresql.auto.conf, in postgresql.conf and in the files that those
// include, and the parameters and pg_hba.conf lines that the node last got from the cluster. A name may occur more than
// once. It needs neither a running server nor its programs, and leaves out what cannot be read.
func ReadUserSettings(cfg Config) (settings []pgconf.Setting, hba []string) {
	const budget = 2 << 20 // bytes
	as, err := AccountFor(cfg.User, cfg.DataDir)
	if err != nil {
		return nil, nil
	}
	record, _ := readAdopted(cfg)
	r := settingsReader{as: as, skip: cfg.managedFile(), budget: budget}
	r.read(filepath.Join(cfg.DataDir, autoConf), 0)
	r.read(cmp.Or(cfg.ConfigFile, record.ConfigFile, filepath.Join(cfg.DataDir, "postgresql.conf")), 0)
	m := &Manager{cfg: cfg}
	if m.readGiven() != nil || m.given.Load() == nil {
		return r.settings, nil
	}
	for name, value := range m.given.Load().Parameters {
		r.settings = append(r.settings, pgconf.Setting{Name: name, Value: value})
	}
	return r.settings, m.given.Load().HBA
}
