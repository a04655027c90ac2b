package pgformat

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"matriarch/fsm"
)

// WarnIfLocalClientsExcluded returns a warning if the lines of postgresql.hba admit no client on the same host, which
// is valid but rarely intended.
func WarnIfLocalClientsExcluded(lines []string) []string {
	if len(lines) == 0 || slices.ContainsFunc(lines, mayAdmitLocalClients) {
		return nil
	}
	return []string{"postgresql.hba replaces the default access rules, " +
		"and none of its lines allows clients on this host to connect: " +
		"add the line " + DefaultLine + " to include the default rules"}
}

// mayAdmitLocalClients reports whether a line of pg_hba.conf may admit clients on the server's own host.
func mayAdmitLocalClients(line string) bool {
	f := strings.Fields(line)
	switch {
	case strings.EqualFold(strings.TrimSpace(line), DefaultLine),
		len(f) > 0 && (f[0] == "local" || strings.HasPrefix(f[0], "include")):
		return true
	case len(f) < 4:
		return false
	}
	if slices.Contains([]string{"all", "samehost", "samenet", "localhost"}, f[3]) {
		return true
	}
	p, err := netip.ParsePrefix(f[3])
	if err != nil {
		a, err := netip.ParseAddr(f[3])
		return err == nil && a.IsLoopback()
	}
	return p.Contains(netip.AddrFrom4([4]byte{127, 0, 0, 1})) || p.Contains(netip.IPv6Loopback())
}

// WarnOfWeakHBALines returns a warning for each line of pg_hba.conf that is less strict than a new cluster's default
// lines.
func WarnOfWeakHBALines(lines []string) []string {
	var out []string
	for _, line := range lines {
		text, _, _ := strings.Cut(line, "#")
		f := strings.Fields(text)
		if at := hbaMethodColumn(f); at < len(f) && slices.Contains(HBATypes, f[0]) {
			if found := listHBAWeaknesses(f, f[at], strings.Contains(text, "clientcert=")); len(found) > 0 {
				out = append(out,
					fmt.Sprintf("pg_hba.conf: %q %s", strings.Join(f[:at+1], " "), strings.Join(found, ", ")))
			}
		}
	}
	return out
}

func listHBAWeaknesses(f []string, method string, certificate bool) (found []string) {
	loopback := []string{"localhost", "samehost", "127.0.0.1/32", "127.0.0.0/8", "127.0.0.1", "::1/128", "::1"}
	remote := f[0] != "local" && !slices.Contains(loopback, f[3])
	for _, w := range []struct {
		applies bool
		text    string
	}{
		{method == "trust" && !certificate, "requires no password"},
		{method == "md5", "accepts MD5 password hashes"},
		{remote && f[0] != "hostssl" && f[0] != "hostgssenc", "allows connections without TLS"},
		{remote && f[2] == "all", "allows remote superuser logins"},
	} {
		if w.applies && method != "reject" {
			found = append(found, w.text)
		}
	}
	return found
}

// hbaMethodColumn returns the index of the authentication method among the fields of a line.
func hbaMethodColumn(f []string) int {
	switch {
	case len(f) == 0 || f[0] == "local":
		return 3
	case len(f) > 5:
		if _, err := netip.ParseAddr(f[4]); err == nil { // a netmask
			return 5
		}
	}
	return 4
}

// ValidateHBALines returns an error for each line of pg_hba.conf that PostgreSQL would refuse. It skips lines with
// quotes, lists with spaces, and includes. Each error identifies its line as configKey[index]. configKey is
// empty for lines that are not from the configuration file.
func ValidateHBALines(configKey string, lines []string) error {
	var errs []error
	for i, line := range lines {
		if why := findHBALineError(line); why != "" {
			where := "invalid pg_hba.conf line"
			if configKey != "" {
				where = fmt.Sprintf("%s[%d]:", configKey, i)
			}
			errs = append(errs, fmt.Errorf("%s %q: %s", where, fsm.ParseAuthLine(line).WithoutOptions(), why))
		}
	}
	return errors.Join(errs...)
}

func findHBALineError(line string) string {
	if err := fsm.CheckOneAuthLine(line); err != nil {
		return err.Error()
	}
	line, _, _ = strings.Cut(line, "#")
	f := strings.Fields(line)
	if len(f) == 0 || strings.ContainsAny(line, `"@`) || strings.Contains(line, ", ") ||
		strings.HasPrefix(f[0], "include") || strings.EqualFold(strings.TrimSpace(line), DefaultLine) {
		return ""
	}
	method := hbaMethodColumn(f)
	switch {
	case !slices.Contains(HBATypes, f[0]):
		return "the line must start with one of " + strings.Join(HBATypes, ", ")
	case len(f) <= method:
		return "a column is missing: expected type, database, user, address (except for type local) and method"
	}
	if f[0] != "local" && strings.Contains(f[3], "/") {
		if _, err := netip.ParsePrefix(f[3]); err != nil {
			return fmt.Sprintf("%s is not a valid network address", f[3])
		}
	}
	if name, _, _ := strings.Cut(f[method], "="); !slices.Contains(fsm.AuthMethods, f[method]) {
		return name + " is not an authentication method"
	}
	return ""
}
