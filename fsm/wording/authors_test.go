package wording

import (
	"testing"

	"matriarch/fsm"
)

func TestAuthor(t *testing.T) {
	for want, by := range map[string]fsm.Author{
		"":                                     {},
		"anna":                                 fsm.UserAuthor("anna"),
		"root":                                 {Kind: fsm.AuthorAccount, Name: "root"},
		"root@h1":                              {Kind: fsm.AuthorAccount, Name: "root", Host: "h1"},
		"http client ::1":                      {Kind: fsm.AuthorREST, Host: "::1"},
		"anna (web page, ::1)":                 {Kind: fsm.AuthorPage, Name: "anna", Host: "::1"},
		"anna (web page, ::1: why)":            {Kind: fsm.AuthorPage, Name: "anna", Host: "::1", Comment: "why"},
		"the shutdown of db1":                  {Kind: fsm.AuthorNodeStop, Name: "db1"},
		"matriarch":                            {Kind: fsm.AuthorMatriarch},
		"matriarch (the primary is unhealthy)": {Kind: fsm.AuthorHealthCheck},
	} {
		if got := Author(by); got != want {
			t.Errorf("%+v: got %q, want %q", by, got, want)
		}
	}
}

func TestRefusalNamesAuthor(t *testing.T) {
	res := fsm.Result{Reason: "begun by {by}", By: fsm.Author{Kind: fsm.AuthorNodeStop, Name: "db1"}}
	if got := Refusal(res); got != "begun by the shutdown of db1" {
		t.Error(got)
	}
}
