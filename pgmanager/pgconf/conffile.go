package pgconf

import (
	"bytes"
	"path/filepath"
	"slices"
	"strings"
)

// includeMark ends the line that Matriarch appends to postgresql.conf, so that it is recognised in a copy from another
// host, where the path differs.
const includeMark = "# managed by matriarch, keep this line last"

// Setting is one line of a configuration file.
type Setting struct{ Name, Value string }

// splitSetting reads one line of a configuration file; ok is false for blank lines, comments and rubbish.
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

// ParseFile returns the settings of a configuration file in their order; for equal names PostgreSQL takes the last.
// Lines it does not understand are left out.
func ParseFile(content []byte) []Setting {
	var out []Setting
	for line := range strings.SplitSeq(string(content), "\n") {
		if s, ok := splitSetting(line); ok {
			out = append(out, s)
		}
	}
	return out
}

// StripManaged removes the lines of postgresql.auto.conf that would override a managed setting, and returns their
// names.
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

// EnsureInclude returns postgresql.conf with exactly one managed include line, naming path, behind every other line; it
// has to be last since later settings win. changed is false when content is so already.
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

// refusedMark begins a line that Disable has turned into a comment.
const refusedMark = "# refused by PostgreSQL: "

// CommentOutLines turns lines, counted from 1, into comments. If the file does not end with a newline, Disable only appends
// one, because PostgreSQL reports an error in such a last line with a number that is too low.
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

// CommentedOutLines lists the lines that Disable has turned into comments.
func CommentedOutLines(content []byte) (lines []int) {
	for i, l := range strings.Split(string(content), "\n") {
		if strings.HasPrefix(l, refusedMark) {
			lines = append(lines, i+1)
		}
	}
	return lines
}

// LineOf is the last line, counted from 1, that gives a setting; 0: none does.
func LineOf(content []byte, name string) (line int) {
	for i, l := range strings.Split(string(content), "\n") {
		if s, ok := splitSetting(l); ok && s.Name == strings.ToLower(name) {
			line = i + 1
		}
	}
	return line
}

// LineOfInclude is the last line, counted from 1, that includes path; 0: none does. dir is where the file lies that
// content is of.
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
		switch v = strings.ToLower(strings.TrimSpace(v)); v {
		case "true", "yes", "1", "t", "y":
			return "on"
		case "false", "no", "0", "f", "n":
			return "off"
		}
		return v
	}
	return plain(a) == plain(b)
}

// FilterForRestoredCopy returns the settings of a configuration file that a separate copy of its server may keep, and names the
// others: commands, libraries and paths can lead back to the original.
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

// keptAfterUnmanaging are the managed settings that a server keeps when Matriarch no longer manages it.
var keptAfterUnmanaging = []string{
	"listen_addresses", "port", "unix_socket_directories", "cluster_name", "wal_level", "wal_log_hints",
	"password_encryption", "citus.local_hostname",
}

// WithoutManaged returns postgresql.conf with the managed include line replaced by settings: those of the managed file
// that do not concern replication or membership, and then more. changed is false if there is no such line.
func WithoutManaged(content, managed []byte, more ...Setting) (out []byte, changed bool) {
	ours := Settings{TLS: &TLS{}, Citus: true}.fixed()
	left := slices.DeleteFunc(ParseFile(managed), func(s Setting) bool {
		_, fixed := ours[s.Name]
		return fixed && !slices.Contains(keptAfterUnmanaging, s.Name)
	})
	var b bytes.Buffer
	for line := range strings.SplitAfterSeq(string(content), "\n") {
		if !strings.HasSuffix(strings.TrimSpace(line), includeMark) {
			b.WriteString(line)
			continue
		}
		changed = true
		b.WriteString("\n# what this server had under matriarch\n")
		for _, s := range append(left, more...) {
			b.WriteString(s.Name + " = " + QuoteSetting(s.Value) + "\n")
		}
	}
	return b.Bytes(), changed
}
