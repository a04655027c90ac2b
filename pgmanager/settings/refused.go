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
	"matriarch/pgmanager/pgformat"
)

// One refused line keeps PostgreSQL from starting, and from reloading any setting, including synchronous_standby_names.
// Such a line is therefore commented out. A line that PostgreSQL merely skips is only reported.

// refusedConfLine is a line of a configuration file that PostgreSQL refuses.
type refusedConfLine struct {
	file string
	line int
	name string // the parameter; empty if the line is not a setting
	text string
}

func (x refusedConfLine) String() string {
	return strings.TrimSpace(fmt.Sprintf("%s line %d: %s %s", x.file, x.line, x.name, x.text))
}

// queryRefusedLines returns the configuration lines that have an error in pg_file_settings. It ignores parameters that
// only need a restart. It also ignores errors about lines that were removed, because these errors name no file. Each
// line is returned once, although PostgreSQL reads Matriarch's generated file through two includes.
func queryRefusedLines(ctx context.Context, c *pgx.Conn) ([]refusedConfLine, error) {
	rows, _ := c.Query(ctx, `SELECT sourcefile, coalesce(sourceline, 0), coalesce(name, ''), error
		FROM pg_file_settings f
		WHERE error IS NOT NULL AND sourcefile IS NOT NULL
			AND NOT EXISTS (SELECT FROM pg_settings s WHERE lower(s.name) = lower(f.name) AND s.pending_restart)
		GROUP BY 1, 2, 3, 4 ORDER BY min(seqno) LIMIT 20`)
	return pgx.CollectRows(rows, func(r pgx.CollectableRow) (x refusedConfLine, err error) {
		return x, r.Scan(&x.file, &x.line, &x.name, &x.text)
	})
}

// unblockReload comments out the invalid lines that make PostgreSQL reject a whole reload, and sends SIGHUP again. It
// does nothing if pg_file_settings.applied is true in any row. In that case PostgreSQL has not rejected the reload, and
// has merely not finished it yet.
func (f *Files) unblockReload(ctx context.Context, c *pgx.Conn, pid int) error {
	var takes bool
	err := c.QueryRow(ctx, "SELECT coalesce(bool_or(applied), false) FROM pg_file_settings").Scan(&takes)
	if err != nil {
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
		return fmt.Errorf("PostgreSQL cannot reload its configuration until you correct these lines: %v", found)
	}
	return f.Host.Postmaster.SendSIGHUP(pid)
}

// commentOutLines comments out the refused lines, and reports whether any file has changed.
func (f *Files) commentOutLines(found []refusedConfLine) (done bool) {
	lines := map[string][]int{}
	for _, x := range found {
		lines[x.file] = append(lines[x.file], x.line)
	}
	for _, file := range slices.Sorted(maps.Keys(lines)) {
		out := func(old []byte) []byte { return pgformat.CommentOutLines(old, lines[file]) }
		var changed bool
		var err error
		if file == f.Host.ManagedFile() {
			changed, err = f.dropRefusedParameters(found, out)
		} else {
			changed, err = f.Host.EditFile(file, out)
		}
		if err != nil {
			f.Host.Log.Error("could not comment out configuration lines that PostgreSQL rejects: correct them manually",
				"file", file, "lines", lines[file], "error", err)
		}
		done = done || changed
	}
	if done {
		f.Host.Log.Error("commented out configuration lines that PostgreSQL rejects", "lines", fmt.Sprint(found))
	}
	return done
}

// dropRefusedParameters removes the parameters that PostgreSQL has refused from the settings file that Matriarch
// generates. The function edit performs the change on the file's content. The parameters are also remembered, so that
// they are left out of the file until the cluster's parameters change.
func (f *Files) dropRefusedParameters(found []refusedConfLine, edit func([]byte) []byte) (changed bool, err error) {
	f.refusedMu.Lock()
	defer f.refusedMu.Unlock()
	if f.refused == nil {
		f.refused = map[string]string{}
	}
	for _, x := range found {
		if x.file == f.Host.ManagedFile() {
			f.refused[strings.ToLower(x.name)] = x.text
		}
	}
	b, err := host.ReadRunFile(f.Host.ManagedFile())
	if err != nil {
		return false, err
	}
	return f.Host.UpdateRunFile(f.Host.ManagedFile(), edit(b), host.PostgresReadable)
}

var (
	refusedAtLine    = regexp.MustCompile(`(?:parameter "([^"]+)" )?in file "([^"]+)" line (\d+)`)
	refusedParameter = regexp.MustCompile(`parameter "([^"]+)"`)
	missingInclude   = regexp.MustCompile(`could not open configuration (?:file|directory) "([^"]+)"`)
)

// parseRefusedLines finds the refused lines in PostgreSQL's error message. For an invalid value the message has only
// the parameter's name, so the last line that sets the parameter is taken.
func (f *Files) parseRefusedLines(text string) (found []refusedConfLine) {
	for part := range strings.SplitSeq(text, "; ") {
		if match := refusedAtLine.FindStringSubmatch(part); match != nil {
			n, _ := strconv.Atoi(match[3])
			found = append(found, refusedConfLine{match[2], n, match[1], "is rejected by PostgreSQL"})
		} else if match := refusedParameter.FindStringSubmatch(part); match != nil {
			if x, ok := f.findLastLine(match[1]); ok {
				found = append(found, x)
			}
		} else if match := missingInclude.FindStringSubmatch(part); match != nil {
			b, err := f.Host.ReadConfFile(f.Host.ConfigFile())
			if n := pgformat.LineOfInclude(b, filepath.Dir(f.Host.ConfigFile()), match[1]); err == nil && n > 0 {
				const why = "includes a file that does not exist"
				found = append(found, refusedConfLine{f.Host.ConfigFile(), n, "", why})
			}
		}
	}
	return found
}

func (f *Files) findLastLine(name string) (refusedConfLine, bool) {
	for _, file := range []string{f.Host.DataPath(host.AutoConfName), f.Host.ManagedFile(), f.Host.ConfigFile()} {
		b, err := f.Host.ReadConfFile(file)
		if n := pgformat.LineOf(b, name); err == nil && n > 0 {
			return refusedConfLine{file, n, name, "has a value that PostgreSQL rejects"}, true
		}
	}
	return refusedConfLine{}, false
}
