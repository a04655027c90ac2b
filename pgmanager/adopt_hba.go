package pgmanager

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"matriarch/fsm"
	"matriarch/internal/account"
	"matriarch/pgmanager/pgconf"
)

// Our lines in a file of the user's stand between these.
const (
	blockBegin = "# BEGIN matriarch\n"
	blockEnd   = "# END matriarch\n"
)

// withBlock returns content with our block at its top, where the first matching line counts, or without one when block is empty.
func withBlock(content, block []byte) []byte {
	if before, rest, ok := bytes.Cut(content, []byte(blockBegin)); ok {
		if _, after, ok := bytes.Cut(rest, []byte(blockEnd)); ok {
			content = append(bytes.Clone(before), after...)
		}
	}
	if len(block) == 0 {
		return content
	}
	return bytes.Join([][]byte{[]byte(blockBegin), block, []byte(blockEnd), content}, nil)
}

// adopted is what has to be known of an adopted server for longer than its adoption takes.
type adopted struct {
	ConfigFile string `json:"config_file,omitempty"` // postgresql.conf, when it is not in the data directory
	HBAFile    string `json:"hba_file,omitempty"`    // that the running server goes by, until its next start
}

func adoptedFile(c Config) string { return filepath.Join(c.RunDir, "adopted.json") }

// readAdopted reads the record; a missing one is empty.
func readAdopted(c Config) (a adopted, err error) {
	b, err := readOurs(adoptedFile(c))
	if errors.Is(err, fs.ErrNotExist) {
		return a, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &a)
	}
	if err != nil {
		return a, fmt.Errorf("read the record of the adopted server %s: %w", adoptedFile(c), err)
	}
	return a, nil
}

func (m *Manager) saveAdopted(a Adoption) error {
	rec := adopted{HBAFile: a.HBAFile}
	if a.ConfigFile != filepath.Join(m.cfg.DataDir, "postgresql.conf") {
		rec.ConfigFile = a.ConfigFile
	}
	return m.writeAdopted(rec)
}

func (m *Manager) writeAdopted(a adopted) error {
	b, err := json.MarshalIndent(a, "", "  ")
	if err != nil {
		return fmt.Errorf("encode the record of the adopted server: %w", err)
	}
	if err := m.makeOurs(m.cfg.RunDir); err != nil {
		return err
	}
	return m.keep(adoptedFile(m.cfg), append(b, '\n'), ours)
}

// forgetAdopted takes back an adoption that failed.
func (m *Manager) forgetAdopted() error {
	err := m.leaveHBA()
	if pid, ok := m.RunningPostmaster(); ok {
		err = errors.Join(err, m.hangUp(pid))
	}
	return errors.Join(err, removeOurs(adoptedFile(m.cfg)))
}

// admit keeps our block in the pg_hba.conf that an adopted server goes by: what the generated file would say, without the
// clients, who have their own lines there.
func (m *Manager) admit(w Conf) (changed bool, err error) {
	a, err := readAdopted(m.cfg)
	if err != nil || a.HBAFile == "" {
		return false, err
	}
	w.Phase = min(w.Phase, pgconf.Members)
	ours := m.hba(w)
	ours.Apart = true
	block := pgconf.RenderHBA(ours)
	return m.edit(a.HBAFile, func(b []byte) []byte { return withBlock(b, block) })
}

// keepAdopted makes an adopted server that still runs as it was started go by what Apply writes.
func (m *Manager) keepAdopted(w Conf) (changed bool, err error) {
	a, err := readAdopted(m.cfg)
	if err != nil || a.HBAFile == "" {
		return false, err
	}
	changed, err = m.admit(w)
	return changed, errors.Join(err, m.ensureInclude(m.cfg.DataDir))
}

// leaveHBA takes our block out of the user's pg_hba.conf, and out of the copy that a clone or rewind brought along: from its next
// start on the server goes by the generated file.
func (m *Manager) leaveHBA() error {
	a, err := readAdopted(m.cfg)
	if err != nil {
		return err
	}
	for _, path := range []string{a.HBAFile, filepath.Join(m.cfg.DataDir, "pg_hba.conf")} {
		if path == "" {
			continue
		}
		_, err := m.edit(path, func(b []byte) []byte { return withBlock(b, nil) })
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			m.log.Warn("could not remove Matriarch's lines from the former pg_hba.conf", "path", path, "error", err)
		}
	}
	if a.HBAFile == "" {
		return nil
	}
	a.HBAFile = ""
	return m.writeAdopted(a)
}

// edit rewrites a file of the user's in its place, behind links, with the rights of PostgreSQL's account: that can change what the path leads to.
func (m *Manager) edit(path string, change func([]byte) []byte) (changed bool, err error) {
	old, err := m.os.ReadFile(path, mostConf)
	if err != nil {
		return false, fmt.Errorf("edit %s: %w", path, err)
	}
	text := change(old)
	if bytes.Equal(text, old) {
		return false, nil
	}
	err = m.os.Do(func() error {
		real, err := filepath.EvalSymlinks(path)
		if err != nil {
			return err
		}
		st, err := os.Stat(real)
		if err != nil {
			return err
		}
		return write(real, text, st.Mode().Perm(), func(f *os.File) error {
			_ = f.Chown(-1, int(account.Group(st))) // where the account is in that group
			return nil
		})
	})
	if err != nil {
		return false, fmt.Errorf("edit %s as %s: %w", path, m.os.Name, err)
	}
	return true, nil
}

// nobody stands for a pg_hba.conf without lines: no lines at all would mean our default, which is wider.
const nobody = "local all all reject"

// readClientRules returns the user's lines of a pg_hba.conf, without comments and with absolute paths.
func readClientRules(as account.Account, path string) ([]string, error) {
	b, err := as.ReadFile(path, mostConf)
	if err != nil {
		return nil, fmt.Errorf("read its client access rules: %w", err)
	}
	lines := hbaLines(string(withBlock(b, nil)), filepath.Dir(path))
	if len(lines) == 0 {
		lines = []string{nobody}
	}
	return lines, nil
}

// hbaLines returns the lines of a pg_hba.conf in dir, in a form that means the same among a node's own lines.
func hbaLines(content, dir string) []string {
	var lines []string
	for _, l := range splitAuthFile(content) {
		line := pgconf.RebaseAuthLine(l.text, dir)
		if fsm.IsDefaultLine(line) { // The line is invalid, and must not turn into the default rules.
			line = pgconf.QuoteIdent(line)
		}
		lines = append(lines, line)
	}
	return lines
}
