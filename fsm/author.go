package fsm

import "reflect"

// AuthorKind says who or what has requested a change, and through which front end.
type AuthorKind string

// These are the kinds of authors. Each comment names the fields of Author that the kind uses.
const (
	AuthorUser    AuthorKind = "user"    // Name is a User who has used the command line.
	AuthorAccount AuthorKind = "account" // Name is an operating system account on the node Host.
	AuthorREST    AuthorKind = "rest"    // Host is the address of a client of the REST API.
	// Name is a user of the web page, and Host is the client's address. Comment is optional.
	AuthorPage AuthorKind = "page"
	// Name is a primary's node that is stopping, and so requests a switchover.
	AuthorNodeStop    AuthorKind = "node_stop"
	AuthorMatriarch   AuthorKind = "matriarch"    // A schedule or a deadline has caused the change.
	AuthorHealthCheck AuthorKind = "health_check" // The primary is unhealthy.
)

// Author says who has requested a change. The zero value means that there is no author. The node that authenticates a
// user overwrites every Author in that user's command, so authors cannot be forged.
type Author struct {
	Kind    AuthorKind `json:"kind"`
	Name    string     `json:"name,omitempty"`
	Host    string     `json:"host,omitempty"`
	Comment string     `json:"reason,omitempty"`
}

// UserAuthor returns the author of the changes that a user makes on the command line.
func UserAuthor(name string) Author { return Author{Kind: AuthorUser, Name: name} }

// withAuthor returns the refusal with an author, whose name replaces the placeholder {by} in Result.Reason.
func (r Result) withAuthor(by Author) Result {
	walkStrings(reflect.ValueOf(&by).Elem(), "", storedResultRule, sanitizeString)
	r.By = by
	return r
}
