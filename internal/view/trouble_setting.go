package view

import (
	"fmt"
	"slices"
	"strings"

	"matriarch/fsm"
)

// doubt notes one line of what a node finds wrong with its settings.
func (f *finder) doubt(m Member, text string) {
	source, readOnly := strings.CutPrefix(text, fsm.ReadOnlyDoubt)
	switch {
	case !readOnly:
		f.of(m, "bad-setting", "%s: %s", m.Name, text)
	case m.Role == RolePrimary:
		code := "read-only"
		// One database beside the cluster's own may be read-only on purpose.
		if db, one := strings.CutPrefix(source, " by ALTER DATABASE "); m.Silent || one && !slices.Contains(f.st.State.Cluster.Settings.Databases, db) {
			code = "bad-setting"
		}
		f.of(m, code, "%s: %s", m.Name, text).Next = readOnlyFix(source)
	case !strings.HasPrefix(source, " by ALTER "): // the primary reports what is in the catalog
		f.of(m, "bad-setting", "%s would take no writes as primary: default_transaction_read_only is on%s", m.Name, source).Next = readOnlyFix(source)
	}
}

// readOnlyFix undoes default_transaction_read_only where it was set.
func readOnlyFix(source string) string {
	const (
		psql    = "matriarch psql --node {node} --"
		reload  = " -c 'SELECT pg_reload_conf()'"
		catalog = psql + " -c 'BEGIN READ WRITE; %s RESET default_transaction_read_only; COMMIT'"
	)
	place, named := strings.CutPrefix(source, " by ")
	switch db, one := strings.CutPrefix(place, "ALTER DATABASE "); {
	case !named:
		return strings.TrimPrefix(source, ": ")
	case one: // quoted for SQL, and for the shell
		return fmt.Sprintf(catalog, `ALTER DATABASE "`+strings.NewReplacer(`"`, `""`, `'`, `'\''`).Replace(db)+`"`)
	case place == "ALTER ROLE ALL":
		return fmt.Sprintf(catalog, place)
	case strings.Contains(place, "postgresql.auto.conf"):
		return psql + " -c 'ALTER SYSTEM RESET default_transaction_read_only'" + reload
	}
	return "on {node}, remove " + place + ", then: " + psql + reload
}
