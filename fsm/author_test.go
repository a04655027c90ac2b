package fsm

import "testing"

func TestAuthor(t *testing.T) {
	for want, by := range map[string]Author{
		"":                                     {},
		"anna":                                 UserAuthor("anna"),
		"root":                                 {Kind: AuthorAccount, Name: "root"},
		"root@h1":                              {Kind: AuthorAccount, Name: "root", Host: "h1"},
		"http client ::1":                      {Kind: AuthorREST, Host: "::1"},
		"anna (web page, ::1)":                 {Kind: AuthorPage, Name: "anna", Host: "::1"},
		"anna (web page, ::1: why)":            {Kind: AuthorPage, Name: "anna", Host: "::1", Comment: "why"},
		"the shutdown of db1":                  {Kind: AuthorNodeStop, Name: "db1"},
		"matriarch":                            {Kind: AuthorMatriarch},
		"matriarch (the primary is unhealthy)": {Kind: AuthorHealthCheck},
	} {
		if got := by.String(); got != want {
			t.Errorf("%+v: got %q, want %q", by, got, want)
		}
	}
}
