package settings

import (
	"context"
	"crypto/sha256"
	"fmt"
	"path/filepath"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// userLine is a setting in postgresql.conf, postgresql.auto.conf or one of their included files.
type userLine struct {
	File    string
	Line    int
	Name    string // in lower case
	Value   string
	Managed *string // the value in Matriarch's generated file, if that file has the parameter
}

const userLinesSQL = `WITH f AS (SELECT * FROM pg_file_settings WHERE name IS NOT NULL)
	SELECT u.sourcefile, u.sourceline, lower(u.name), coalesce(u.setting, ''), m.setting
	FROM f u LEFT JOIN (SELECT DISTINCT name, setting FROM f WHERE sourcefile = $1) m ON m.name = lower(u.name)
	WHERE u.sourcefile <> $1 ORDER BY u.seqno`

// digest identifies the setting without its value, which may be a secret.
func (l userLine) digest() string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(l.Name+"="+l.Value)))
}

// isOverridden reports whether the generated file replaces the line's value. ALTER SYSTEM takes precedence over that
// file, and the parameters that delay replay are replaced only where they have no meaning.
func (l userLine) isOverridden() bool {
	return l.Managed != nil && !pgformat.SameValue(l.Value, *l.Managed) &&
		filepath.Base(l.File) != host.AutoConfName && pgformat.UndelayedReplay[l.Name] == ""
}

// checkOverridden returns a condition for each line of the user's files that Matriarch overrides, if an operator has
// added or changed the line since Matriarch first saw the files, or if its value is unsafe, such as fsync=off.
func (a *Auditor) checkOverridden(ctx context.Context, c *pgx.Conn) (out fsm.Conditions, err error) {
	rows, _ := c.Query(ctx, userLinesSQL, a.Host.ManagedFile())
	lines, err := pgx.CollectRows(rows, pgx.RowToStructByPos[userLine])
	if err != nil {
		return nil, err
	}
	safe, original := pgformat.SafeOverrides(a.Host.Tools().Version.Major()), a.loadOriginalLines(lines)
	for _, l := range lines {
		safeValue, isGuarded := safe[l.Name]
		if isGuarded && !pgformat.SameValue(l.Value, safeValue) || l.isOverridden() && !original[l.digest()] {
			shown := a.Host.ReportableValue(l.Name, pgformat.QuoteSetting(l.Value))
			out.Add(fsm.SettingOverridden.With(coded.File(l.File), l.Line, coded.Parameter(l.Name), shown))
		}
	}
	return out, nil
}

func originalLinesFile(h *host.Host) string { return filepath.Join(h.RunDir, "original-settings.json") }

// loadOriginalLines returns the digests of the lines that the user's files had when Matriarch first saw them, such as
// those of initdb or of an adopted server's former manager. If there is no record yet, it records the current lines.
func (a *Auditor) loadOriginalLines(current []userLine) map[string]bool {
	var digests map[string]bool
	if host.ReadRunJSON(originalLinesFile(a.Host), &digests) == nil {
		return digests
	}
	digests = map[string]bool{}
	for _, l := range current {
		digests[l.digest()] = true
	}
	if err := a.Host.UpdateRunJSON(originalLinesFile(a.Host), digests, host.AgentOnly); err != nil {
		a.Host.Log.Warn("could not record the original settings of postgresql.conf", "error", err)
	}
	return digests
}

// ForgetOriginalLines makes the next audit take the user's files as original. A clone and a rewind call it, because
// they copy these files from another host.
func ForgetOriginalLines(h *host.Host) error { return host.RemoveRunFile(originalLinesFile(h)) }
