package settings

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
)

// One line that PostgreSQL refuses keeps it from reading all others at a reload, the names of the synchronous standbys too, and from starting.
// So such a line is turned into a comment. What PostgreSQL itself leaves out is only told.

// refusedConfLine is a line of a configuration file that PostgreSQL refuses.
type refusedConfLine struct {
	file string
	line int
	name string // of the setting; empty for a line that is none
	text string
}

func (x refusedConfLine) String() string {
	return strings.TrimSpace(fmt.Sprintf("%s line %d: %s %s", x.file, x.line, x.name, x.text))
}

// queryRefusedLines asks the running server. What only waits for a restart is none; of a line that was removed PostgreSQL names no file.
// The managed file is included twice, and each of its lines is returned once.
func queryRefusedLines(ctx context.Context, c *pgx.Conn) ([]refusedConfLine, error) {
	rows, err := c.Query(ctx, `SELECT sourcefile, coalesce(sourceline, 0), coalesce(name, ''), error FROM pg_file_settings f
		WHERE error IS NOT NULL AND sourcefile IS NOT NULL
			AND NOT EXISTS (SELECT FROM pg_settings s WHERE lower(s.name) = lower(f.name) AND s.pending_restart)
		GROUP BY 1, 2, 3, 4 ORDER BY min(seqno) LIMIT 20`)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(r pgx.CollectableRow) (x refusedConfLine, err error) {
		return x, r.Scan(&x.file, &x.line, &x.name, &x.text)
	})
}

// unblockReload puts out of force what keeps a server from taking anything from its files, and has it read them again. Where it says that it would take
// some, it is only slow.
func (f *Files) unblockReload(ctx context.Context, c *pgx.Conn, pid int) error {
	var takes bool
	if err := c.QueryRow(ctx, "SELECT coalesce(bool_or(applied), false) FROM pg_file_settings").Scan(&takes); err != nil {
		return fmt.Errorf("%w: %w", ErrUnverified, err)
	}
	if takes {
		return nil
	}
	found, err := queryRefusedLines(ctx, c)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrUnverified, err)
	}
	if !f.commentOutLines(found) {
		return fmt.Errorf("PostgreSQL reads none of its settings because of these lines, correct them: %v", found)
	}
	return f.host.SendSIGHUP(pid)
}

// commentOutLines puts lines out of force and reports whether any was.
func (f *Files) commentOutLines(found []refusedConfLine) (done bool) {
	lines := map[string][]int{}
	for _, x := range found {
		lines[x.file] = append(lines[x.file], x.line)
	}
	for _, file := range slices.Sorted(maps.Keys(lines)) {
		out := func(old []byte) []byte { return pgconf.Disable(old, lines[file]) }
		var changed bool
		var err error
		if file == f.host.ManagedFile() {
			changed, err = f.dropRefusedParameters(found, out)
		} else {
			changed, err = f.host.EditFile(file, out)
		}
		if err != nil {
			f.host.Log.Error("lines that PostgreSQL refuses cannot be commented out: correct them", "file", file, "lines", lines[file], "error", err)
		}
		done = done || changed
	}
	if done {
		f.host.Log.Error("lines that PostgreSQL refuses were commented out", "mistakes", fmt.Sprint(found))
	}
	return done
}

// dropRefusedParameters leaves parameters out of the managed file, now and later.
func (f *Files) dropRefusedParameters(found []refusedConfLine, out func([]byte) []byte) (changed bool, err error) {
	f.refusedMu.Lock()
	defer f.refusedMu.Unlock()
	if f.refused == nil {
		f.refused = map[string]string{}
	}
	for _, x := range found {
		if x.file == f.host.ManagedFile() {
			f.refused[strings.ToLower(x.name)] = x.text
		}
	}
	b, err := host.ReadRunFile(f.host.ManagedFile())
	if err != nil {
		return false, err
	}
	return f.host.UpdateRunFile(f.host.ManagedFile(), out(b), host.PostgresReadable)
}

var (
	refusedAtLine    = regexp.MustCompile(`(?:parameter "([^"]+)" )?in file "([^"]+)" line (\d+)`)
	refusedParameter = regexp.MustCompile(`parameter "([^"]+)"`)
	missingInclude   = regexp.MustCompile(`could not open configuration (?:file|directory) "([^"]+)"`)
)

// parseRefusedLines reads what PostgreSQL said of its files. Of a bad value it gives only the setting's name: the last line that has it counts.
func (f *Files) parseRefusedLines(text string) (found []refusedConfLine) {
	for part := range strings.SplitSeq(text, "; ") {
		if match := refusedAtLine.FindStringSubmatch(part); match != nil {
			n, _ := strconv.Atoi(match[3])
			found = append(found, refusedConfLine{match[2], n, match[1], "is refused"})
		} else if match := refusedParameter.FindStringSubmatch(part); match != nil {
			if x, ok := f.findLastLine(match[1]); ok {
				found = append(found, x)
			}
		} else if match := missingInclude.FindStringSubmatch(part); match != nil {
			b, err := f.host.Account.ReadFile(f.host.ConfigFile, host.MaxConfSize)
			if n := pgconf.LineOfInclude(b, filepath.Dir(f.host.ConfigFile), match[1]); err == nil && n > 0 {
				found = append(found, refusedConfLine{f.host.ConfigFile, n, "", "names a file that is not there"})
			}
		}
	}
	return found
}

func (f *Files) findLastLine(name string) (refusedConfLine, bool) {
	for _, file := range []string{f.host.DataPath(host.AutoConfName), f.host.ManagedFile(), f.host.ConfigFile} {
		b, err := f.host.Account.ReadFile(file, host.MaxConfSize)
		if n := pgconf.LineOf(b, name); err == nil && n > 0 {
			return refusedConfLine{file, n, name, "has a value that is refused"}, true
		}
	}
	return refusedConfLine{}, false
}
