package credentials

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/ops/admin"
	"matriarch/internal/security/certificates"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// IssuedToken is a new token with which a node joins the cluster or a user logs in.
type IssuedToken struct {
	Text   string    // contains the secret, and is shown to the operator once
	Addr   string    // the address of the node to which the token is presented
	Record fsm.Token // what the cluster stores, with only a hash of the secret
}

// CommandLine returns the shell command with which another host redeems the token. The argument command is "join" or
// "login". An IPv6 address is quoted, because shells treat its brackets as a glob pattern.
func (t IssuedToken) CommandLine(command string) string {
	if strings.HasPrefix(t.Addr, "[") {
		t.Addr = "'" + t.Addr + "'"
	}
	return fmt.Sprintf("matriarch %s %s --token %s", command, t.Addr, t.Text)
}

// TokenOptions describes a new token.
type TokenOptions struct {
	ID   string // If ID is empty, it is random. A token replaces an existing one with the same ID.
	TTL  time.Duration
	Uses int
}

// NewToken generates a token for the cluster whose CA has the given fingerprint. The token's holder will contact the
// node at addr. NewToken does not store the token in the cluster.
func NewToken(clusterID, fingerprint, addr string, now time.Time, o TokenOptions) (IssuedToken, error) {
	now = now.UTC().Truncate(time.Second)
	expires := now.Add(o.TTL)
	token := pki.NewToken(clusterID, fingerprint, expires, addr)
	token.ID = cmp.Or(o.ID, token.ID)
	text, err := token.Encode()
	record := fsm.Token{ID: token.ID, Hash: pki.HashSecret(token.Secret), Expires: expires, Uses: o.Uses, Created: now}
	return IssuedToken{text, addr, record}, err
}

// issueToken generates a token without storing it. The token's user will contact the node that reported the status st.
// The argument put is an example of the Raft command that will store the token. It is not submitted, and is used only
// to give a precise error if the caller has no permission.
func issueToken(
	ctx context.Context, r *ops.Runner, st view.Status, o TokenOptions, put fsm.Command,
) (IssuedToken, error) {
	n, _ := st.OwnNode()
	keys, err := certificates.Keys.Send(ctx, r.Client, n, certificates.KeysRequest{Do: certificates.KeysShow})
	if refusal, ok := errors.AsType[*transport.Error](err); ok && refusal.Code == transport.CodeRefused {
		// If the caller's role is the cause, report the denial of the token, and not that of reading the CA.
		if denial := admin.CheckMaySubmit(ctx, r.Client, put); denial != nil {
			return IssuedToken{}, denial
		}
	}
	if err != nil {
		return IssuedToken{}, fmt.Errorf("could not read the fingerprint of the cluster's CA: %w", err)
	}
	if keys.Report.Next != "" || keys.Report.Old != "" {
		r.Notifyf("Warning: a CA rotation is in progress ('matriarch ca rotate'). This token will be revoked when " +
			"the rotation finishes.")
	}
	return NewToken(st.State.Cluster.ID, keys.Report.Signing, n.Peer, r.Now(), o)
}

// Validate returns an OptionError for options that no cluster would accept.
func (o TokenOptions) Validate() error {
	var errs []error
	if o.TTL < time.Minute || o.TTL > 365*24*time.Hour {
		errs = append(errs, ops.BadOptionf("--ttl %s must be between 1m and 365d", fsm.FormatDuration(o.TTL)))
	}
	if o.Uses < 1 || o.Uses > 10000 {
		errs = append(errs, ops.BadOptionf("--uses %d must be between 1 and 10000", o.Uses))
	}
	return errlist.Join(errs...)
}

// CreateJoinToken generates a join token, and stores its hash in the cluster. The joining node will contact the node
// that reported the status st.
func CreateJoinToken(ctx context.Context, r *ops.Runner, st view.Status, o TokenOptions) (IssuedToken, error) {
	if err := o.Validate(); err != nil {
		return IssuedToken{}, err
	}
	token, err := issueToken(ctx, r, st, o, fsm.TokenPut{})
	if err == nil {
		err = r.Submit(ctx, fsm.TokenPut{Token: token.Record})
	}
	return token, err
}

// loginTokenTTL is how long a login token is valid.
const loginTokenTTL = time.Hour

// UserOptions describes the user that AddUser adds.
type UserOptions struct {
	User       fsm.User // Only Name, Role and Expires are set.
	KeepExpiry bool     // KeepExpiry keeps the stored expiry of an existing user, and ignores User.Expires.
}

// AccessEndedError reports that a user's access expired at the time At. AddUser returns it if the caller asks for a new
// login token for that user without giving a new expiry time.
type AccessEndedError struct{ At time.Time }

func (AccessEndedError) Error() string { return "the user's access has expired" }

// Validate returns an error for options that no cluster would accept: an OptionError for the role, and a RefusedError
// for the name.
func (o UserOptions) Validate() error {
	var errs []error
	if o.User.Role.Check() != nil {
		errs = append(errs, ops.BadOptionf("invalid --role %q:\nHINT: use viewer, operator or admin", o.User.Role))
	}
	if err := fsm.CheckUserName(o.User.Name); err != nil {
		errs = append(errs, ops.Refusef("%v", err))
	}
	return errlist.Join(errs...)
}

// AddUser adds a user, or issues a new login token for an existing user. The login will contact the node that reported
// nodeStatus.
func AddUser(ctx context.Context, r *ops.Runner, nodeStatus view.Status, o UserOptions) (IssuedToken, error) {
	u := o.User
	if err := o.Validate(); err != nil {
		return IssuedToken{}, err
	}
	if o.KeepExpiry {
		st, err := r.Client.Cluster(ctx)
		if err != nil {
			return IssuedToken{}, err
		}
		u.Expires = st.State.Users[u.Name].Expires
		if !u.Expires.IsZero() && !r.Now().Before(u.Expires) {
			return IssuedToken{}, AccessEndedError{u.Expires}
		}
	}
	options := TokenOptions{TTL: loginTokenTTL, Uses: 1}
	token, err := issueToken(ctx, r, nodeStatus, options, fsm.UserPut{User: u, By: r.By})
	if err == nil {
		u.Token = &token.Record
		err = r.Submit(ctx, fsm.UserPut{User: u, By: r.By})
	}
	return token, err
}

// PlanRoleChange returns the command that gives an existing user another role. The user's key and expiry do not change.
func PlanRoleChange(r *ops.Runner, s *fsm.State, name string, role fsm.Role) (fsm.UserPut, error) {
	var errs []error
	u, isKnown := s.Users[name]
	if !isKnown {
		errs = append(errs, message.Errorf("there is no user %q:\nHINT: see 'matriarch user list'", name))
	}
	if err := role.Check(); err != nil {
		errs = append(errs, ops.Refusef("%v", err))
	}
	u.Role, u.Token = role, nil
	return fsm.UserPut{User: u, By: r.By}, errlist.Join(errs...)
}
