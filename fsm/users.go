package fsm

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"time"

	"matriarch/internal/util/message"
)

func init() {
	register(refuseBadText, UserPut{}, UserLogin{})
	register(keepText, UserDrop{})
}

// Role says what a user may do. Each role includes the rights of the lower roles.
type Role string

// These are the roles, lowest first.
const (
	Viewer   Role = "viewer"   // A viewer may only read.
	Operator Role = "operator" // An operator may also change primaries, restart servers and set parameters.
	Admin    Role = "admin"    // An admin may do everything.
)

// Roles lists the roles, lowest first.
func Roles() []Role { return []Role{Viewer, Operator, Admin} }

// Check returns an error for an unknown role.
func (r Role) Check() error {
	if !slices.Contains(Roles(), r) {
		return message.Errorf("invalid role %q:\nHINT: use viewer, operator or admin", r)
	}
	return nil
}

// Covers reports whether the role has all rights of the other role.
func (r Role) Covers(other Role) bool {
	return slices.Contains(Roles(), other) && slices.Index(Roles(), r) >= slices.Index(Roles(), other)
}

// User is an operator or a client program that may call the nodes' RPCs. A user authenticates with a key pair.
type User struct {
	Name    string    `json:"name"`
	Role    Role      `json:"role"`
	Key     string    `json:"key,omitempty"`    // Key is the hash of the public key. It is empty before the login.
	Token   *Token    `json:"token,omitempty"`  // Token allows one login.
	Expires time.Time `json:"expires,omitzero"` // Expires is zero if the user never expires.
}

// CheckUserName returns an error unless a user may have the name.
func CheckUserName(name string) error {
	if !userName.MatchString(name) {
		return message.Errorf("invalid user name %q:\nHINT: use 1 to 63 letters, digits, dots, hyphens and underscores",
			name)
	}
	return nil
}

// UserPut is the command that adds a user, or changes a user's role and expiry. If User.Token is set, it replaces the
// user's login token. The user's key is kept.
type UserPut struct {
	User User   `json:"user"`
	By   Author `json:"by"`

	// RevokeToken discards the user's pending token, unless User has a new one.
	RevokeToken bool `json:"revoke_token,omitempty"`
}

// Kind implements Command.
func (UserPut) Kind() string { return "user_put" }

func (c UserPut) apply(e transition) Result {
	u := c.User
	old, known := e.Users[u.Name]
	switch err := cmp.Or(CheckUserName(u.Name), u.Role.Check()); {
	case err != nil:
		return refuse("%v", err)
	case !known && u.Token == nil:
		return refuse("user %s does not exist", u.Name)
	case !known && len(e.Users) >= maxUsers:
		return refuse("the cluster already has the maximum of %d users;"+
			"\nHINT: remove unused ones with 'matriarch user remove'", len(e.Users))
	case u.Token != nil:
		if res := u.Token.checkIdentifiers(); !res.OK {
			return res
		}
	}
	u.Key = old.Key
	if u.Token == nil && !c.RevokeToken {
		u.Token = old.Token
	}
	e.Users = cloneWith(e.Users, u.Name, u)
	return e.recordForCluster(Event{Kind: EventUserSet, Subject: u.Name, Role: u.Role, Time: u.Expires, By: c.By})
}

// UserLogin is the command that registers the hash of a user's public key, and consumes the user's login token. The
// proposer must have checked the token's secret.
type UserLogin struct {
	Token string `json:"token"` // Token is the token's id.
	Key   string `json:"key"`
}

// Kind implements Command.
func (UserLogin) Kind() string { return "user_login" }

func (c UserLogin) apply(e transition) Result {
	if !plainIdentifier.MatchString(c.Key) {
		return refuse("invalid key hash %.40q: %s", c.Key, plainIdentifierHint)
	}
	if u, taken := e.UserOf(c.Key); taken {
		return refuse("this key already belongs to user %s:\nHINT: log in with a new key", u.Name)
	}
	for _, name := range slices.Sorted(maps.Keys(e.Users)) { // Nothing keeps two users from having the same token.
		if u := e.Users[name]; u.Token != nil && u.Token.ID == c.Token {
			u.Key, u.Token = c.Key, nil
			e.Users = cloneWith(e.Users, u.Name, u)
			return e.recordForCluster(Event{Kind: EventUserLoggedIn, Subject: u.Name})
		}
	}
	return refuse("login token %s was already used or was revoked;"+
		"\nHINT: ask an admin to create a new token with 'matriarch user add'", c.Token)
}

// UserDrop is the command that removes a user.
type UserDrop struct {
	Name string `json:"name"`
	By   Author `json:"by"`
}

// Kind implements Command.
func (UserDrop) Kind() string { return "user_drop" }

func (c UserDrop) apply(e transition) Result {
	switch _, ok := e.Users[c.Name]; {
	case !ok:
		return refuse("user %s does not exist", c.Name)
	case c.By == UserAuthor(c.Name): // The user could not receive the answer.
		return refuse("users cannot remove themselves:\nHINT: ask another admin, or root on a node")
	}
	e.Users = cloneWithout(e.Users, c.Name)
	return e.recordForCluster(Event{Kind: EventUserRemoved, Subject: c.Name, By: c.By})
}

// UserOf returns the user whose key has the given hash.
func (s *State) UserOf(key string) (User, bool) {
	for _, u := range s.Users {
		if key != "" && u.Key == key {
			return u, true
		}
	}
	return User{}, false
}

// userName matches the valid names of users. It excludes @, which marks the names of operating system accounts on
// nodes.
var userName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$`)

// recordForCluster records an event that concerns the whole cluster. Histories are kept per group, so it uses the
// history of the lowest-numbered group.
func (e transition) recordForCluster(event Event) Result {
	if all := e.GroupIDs(); len(all) > 0 {
		e.record(e.Groups[all[0]], event)
	}
	return done
}
