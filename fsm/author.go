package fsm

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
	AuthorNodeStop AuthorKind = "node_stop"
	// A schedule, a deadline or the finding in Comment has caused the change.
	AuthorMatriarch   AuthorKind = "matriarch"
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

// String returns the display name of the user or the component that requested a change, such as "alice@host". It
// returns "" for the zero value.
func (a Author) String() string {
	switch a.Kind {
	case AuthorAccount:
		if a.Host != "" {
			return a.Name + "@" + a.Host
		}
	case AuthorREST:
		return "http client " + a.Host
	case AuthorPage:
		if a.Comment != "" {
			a.Host += ": " + a.Comment
		}
		return a.Name + " (web page, " + a.Host + ")"
	case AuthorNodeStop:
		return "the shutdown of " + a.Name
	case AuthorMatriarch:
		if a.Comment != "" {
			return "matriarch (" + a.Comment + ")"
		}
		return "matriarch"
	case AuthorHealthCheck:
		return "matriarch (the primary is unhealthy)"
	}
	return a.Name
}
