package pgformat

import (
	"bytes"
	"path/filepath"
	"slices"
	"strings"
)

// includeMark is the comment at the end of the include line that Matriarch appends to postgresql.conf. It identifies
// that line even in a file that was cloned from another host, where the included path differs.
const includeMark = "# managed by Matriarch; keep this line last"

// Setting is one line of a configuration file.
type Setting struct{ Name, Value string }

// splitSetting parses one line of a configuration file. ok is false for blank lines, comments and malformed lines.
func splitSetting(line string) (s Setting, ok bool) {
	line = strings.TrimSpace(line)
	end := strings.IndexAny(line, "= \t")
	if end <= 0 || line[0] == '#' {
		return Setting{}, false
	}
	rest := strings.TrimLeft(line[end:], " \t")
	rest = strings.TrimLeft(strings.TrimPrefix(rest, "="), " \t")
	value, ok := unquoteSetting(rest)
	return Setting{Name: strings.ToLower(line[:end]), Value: value}, ok
}

// ParseFile returns the settings of a file in postgresql.conf syntax, in their order. It keeps duplicates, of which
// PostgreSQL uses the last, and skips malformed lines.
func ParseFile(content []byte) []Setting {
	var out []Setting
	for line := range strings.SplitSeq(string(content), "\n") {
		if s, ok := splitSetting(line); ok {
			out = append(out, s)
		}
	}
	return out
}

// StripManaged removes the lines of postgresql.auto.conf that would override a setting that Matriarch manages. It
// returns the remaining content and the names of the removed settings.
func StripManaged(content []byte) (rest []byte, removed []string) {
	var out bytes.Buffer
	for line := range strings.SplitAfterSeq(string(content), "\n") {
		if s, ok := splitSetting(line); ok && conflictsWithManaged(s.Name) {
			removed = append(removed, s.Name)
			continue
		}
		out.WriteString(line)
	}
	return out.Bytes(), removed
}

// EnsureInclude returns the content of postgresql.conf with exactly one include line for Matriarch's settings file at
// path. That line comes last, because later settings override earlier ones. changed is false if the content already had
// this form.
func EnsureInclude(content []byte, path string) (out []byte, changed bool) {
	want := "include " + QuoteSetting(path) + " " + includeMark
	lines := strings.Split(strings.TrimRight(string(content), "\n"), "\n")
	lines = slices.DeleteFunc(lines,
		func(l string) bool { return strings.HasSuffix(strings.TrimSpace(l), includeMark) })
	if len(lines) == 1 && lines[0] == "" {
		lines = nil
	}
	out = []byte(strings.Join(append(lines, want), "\n") + "\n")
	return out, !bytes.Equal(out, content)
}

// refusedMark is the prefix with which CommentOutLines disables a line.
const refusedMark = "# refused by PostgreSQL: "

// CommentOutLines comments out the lines with the given numbers, which start at 1. The numbers come from PostgreSQL's
// error messages.
//
// If the content does not end with a newline, the function only appends the newline, and comments out nothing.
// PostgreSQL reports the wrong line number for an error in an unterminated last line, so the caller has to obtain the
// numbers again.
func CommentOutLines(content []byte, lines []int) []byte {
	if len(content) > 0 && content[len(content)-1] != '\n' {
		return append(bytes.Clone(content), '\n')
	}
	all := strings.SplitAfter(string(content), "\n")
	for _, n := range lines {
		if n < 1 || n > len(all) {
			continue
		}
		if l := strings.TrimSpace(all[n-1]); l != "" && l[0] != '#' {
			all[n-1] = refusedMark + all[n-1]
		}
	}
	return []byte(strings.Join(all, ""))
}

// CommentedOutLines returns the numbers, starting at 1, of the lines that were commented out because PostgreSQL refused
// them.
func CommentedOutLines(content []byte) (lines []int) {
	for i, l := range strings.Split(string(content), "\n") {
		if strings.HasPrefix(l, refusedMark) {
			lines = append(lines, i+1)
		}
	}
	return lines
}

// LineOf returns the number of the last line that sets the named parameter, or 0 if no line does. Numbers start at 1.
func LineOf(content []byte, name string) (line int) {
	for i, l := range strings.Split(string(content), "\n") {
		if s, ok := splitSetting(l); ok && s.Name == strings.ToLower(name) {
			line = i + 1
		}
	}
	return line
}

// LineOfInclude returns the number of the last line that includes the file at path, or 0 if no line does. Numbers start
// at 1. Relative includes are resolved against dir, the directory of the configuration file.
func LineOfInclude(content []byte, dir, path string) (line int) {
	for i, l := range strings.Split(string(content), "\n") {
		s, ok := splitSetting(l)
		if !ok || !strings.HasPrefix(s.Name, "include") {
			continue
		}
		if !filepath.IsAbs(s.Value) {
			s.Value = filepath.Join(dir, s.Value)
		}
		if filepath.Clean(s.Value) == filepath.Clean(path) {
			line = i + 1
		}
	}
	return line
}

// SameValue compares two values of one setting, and treats the spellings of a boolean as equal.
func SameValue(a, b string) bool {
	plain := func(v string) string {
		v = strings.ToLower(strings.TrimSpace(v))
		switch v {
		case "true", "yes", "1", "t", "y":
			return "on"
		case "false", "no", "0", "f", "n":
			return "off"
		}
		return v
	}
	return plain(a) == plain(b)
}

// FilterForRestoredCopy filters a configuration file for an independent server that is restored from a backup. It
// removes Matriarch's settings and the recovery delay. It also removes commands, libraries and paths, through which the
// restored server could affect the original. It returns the new content and the names of the removed settings.
func FilterForRestoredCopy(content []byte) (kept []byte, removed []string) {
	for _, s := range ParseFile(content) {
		outward := slices.ContainsFunc([]string{"_command", "file", "_dir", "_directory", "_libraries"},
			func(end string) bool { return strings.HasSuffix(s.Name, end) })
		switch {
		// Matriarch's own include is not worth reporting.
		case s.Name == "include" && filepath.Base(s.Value) == "managed.conf":
		case outward || conflictsWithManaged(s.Name) || s.Name == "recovery_min_apply_delay":
			removed = append(removed, s.Name)
		default:
			kept = append(kept, s.Name+" = "+QuoteSetting(s.Value)+"\n"...)
		}
	}
	return kept, removed
}

// keptAfterUnmanaging lists the settings of Matriarch's that stay in postgresql.conf when Matriarch stops managing the
// server.
var keptAfterUnmanaging = []string{
	"listen_addresses", "port", "unix_socket_directories", "cluster_name", "wal_level", "wal_log_hints",
	"password_encryption", "citus.local_hostname",
}

// WithoutManaged rewrites the content of postgresql.conf for a server that Matriarch stops managing. The argument
// managed is the content of the settings file that Matriarch generates. The line that includes this file is replaced by
// the file's settings, followed by the settings in extra. Settings for replication and cluster membership are left out.
// changed is false if postgresql.conf has no such include line.
func WithoutManaged(content, managed []byte, extra ...Setting) (out []byte, changed bool) {
	reserved := Settings{TLS: &TLS{}, Citus: true}.fixed()
	left := slices.DeleteFunc(ParseFile(managed), func(s Setting) bool {
		_, fixed := reserved[s.Name]
		// Only Matriarch checks before each start that syncfs is safe.
		return fixed && !slices.Contains(keptAfterUnmanaging, s.Name) || s.Name == SyncMethodSetting
	})
	var b bytes.Buffer
	for line := range strings.SplitAfterSeq(string(content), "\n") {
		if !strings.HasSuffix(strings.TrimSpace(line), includeMark) {
			b.WriteString(line)
			continue
		}
		changed = true
		b.WriteString("\n# Parameters that this server used while Matriarch managed it\n")
		for _, s := range append(left, extra...) {
			b.WriteString(s.Name + " = " + QuoteSetting(s.Value) + "\n")
		}
	}
	return b.Bytes(), changed
}
