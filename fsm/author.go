package fsm

import "reflect"

// AuthorKind says who or what has requested a change, and through which front end.
type AuthorKind string

// These are the kinds of authors. Each comment names the fields of Author that the kind uses.
const (
	AuthorUser        AuthorKind = "user"         // Name is a User who has used the command line.
	AuthorAccount     AuthorKind = "account"      // Name is an operating system account on the node Host.
	AuthorREST        AuthorKind = "rest"         // Host is the address of a client of the REST API.
	AuthorPage        AuthorKind = "page"         // Name has used the web page from Host, and may have given a Reason.
	AuthorNodeStop    AuthorKind = "node_stop"    // Name is a node that hands its primary over, because it is stopping.
	AuthorMatriarch   AuthorKind = "matriarch"    // A schedule or a deadline has caused the change.
	AuthorHealthCheck AuthorKind = "health_check" // The primary is unhealthy.
)

// Author says who has requested a change. The zero value means nobody. In a user's command, the node that has
// authenticated the user replaces every value of this type.
type Author struct {
	Kind    AuthorKind `json:"kind"`
	Name    string     `json:"name,omitempty"`
	Host    string     `json:"host,omitempty"`
	Comment string     `json:"reason,omitempty"`
}

// UserAuthor returns the author of the changes that a user makes on the command line.
func UserAuthor(name string) Author { return Author{Kind: AuthorUser, Name: name} }

// withAuthor sets the author whose name replaces {by} in the reason of a refusal.
func (r Result) withAuthor(by Author) Result {
	walkStrings(reflect.ValueOf(&by).Elem(), "", storedResultRule, sanitizeString)
	r.By = by
	return r
}
