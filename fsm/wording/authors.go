package wording

import "matriarch/fsm"

// Author returns the display name of the user or the component that requested a change, such as "alice@host". It
// returns "" for the zero value.
func Author(a fsm.Author) string {
	switch a.Kind {
	case fsm.AuthorAccount:
		if a.Host != "" {
			return a.Name + "@" + a.Host
		}
	case fsm.AuthorREST:
		return "http client " + a.Host
	case fsm.AuthorPage:
		if a.Comment != "" {
			a.Host += ": " + a.Comment
		}
		return a.Name + " (web page, " + a.Host + ")"
	case fsm.AuthorNodeStop:
		return "the shutdown of " + a.Name
	case fsm.AuthorMatriarch:
		return "matriarch"
	case fsm.AuthorHealthCheck:
		return "matriarch (the primary is unhealthy)"
	}
	return a.Name
}
