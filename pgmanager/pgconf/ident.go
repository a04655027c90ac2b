package pgconf

import "strings"

// identMap is the name of the map in pg_ident.conf that lets operating system accounts log in as the superuser through
// the Unix socket.
const identMap = "matriarch"

// RenderIdent returns the content of the generated pg_ident.conf. It maps the operating system accounts to the
// superuser, and appends the user's lines. Callers pass only accounts that can read the data directory anyway: root and
// PostgreSQL's account.
func RenderIdent(superuser string, accounts, lines []string) []byte {
	var b strings.Builder
	b.WriteString("# Written by Matriarch; changes are overwritten. Your own pg_ident.conf is copied below.\n")
	for _, a := range accounts {
		b.WriteString(identMap + " " + QuoteIdent(a) + " " + QuoteIdent(superuser) + "\n")
	}
	for _, l := range lines {
		b.WriteString(l + "\n")
	}
	return []byte(b.String())
}
