package pgconf

import "strings"

// identMap says which accounts of the operating system are the superuser on the Unix socket.
const identMap = "matriarch"

// RenderIdent renders the pg_ident file. The accounts are those that have the data anyway: root, and the one that
// PostgreSQL runs as. The user's own lines follow.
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
