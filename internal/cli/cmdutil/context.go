package cmdutil

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/google/renameio/v2"

	"matriarch/internal/ops/admin"
	"matriarch/internal/util/message"
	"matriarch/transport"
)

// UserContext is a saved login to a remote cluster, similar to a kubectl context. It holds the cluster's addresses and
// CAs, and the user's private key. "matriarch login" writes it to a file with mode 0600.
type UserContext struct {
	Name      string   `json:"-"` // the file's name without .json
	ClusterID string   `json:"cluster_id"`
	User      string   `json:"user"`
	Nodes     []string `json:"nodes"` // addresses, which are tried in this order
	CAs       string   `json:"cas"`   // PEM
	Key       string   `json:"key"`   // PEM
}

// ValidContextName matches the names that a saved login context may have. Such names are safe as file names.
var ValidContextName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$`)

// ContextPath returns the path of a file in the directory in which this account's login contexts are saved, usually
// ~/.config/matriarch.
func ContextPath(file string) (string, error) {
	dir, err := os.UserConfigDir()
	if err != nil {
		return "", fmt.Errorf("could not find the directory for login contexts: %w", err)
	}
	return filepath.Join(dir, "matriarch", file), nil
}

// CurrentContext returns the name of the saved login context that commands use without --context, or "" if there is
// none.
func CurrentContext() string {
	file, err := ContextPath("in-use")
	if err != nil {
		return ""
	}
	b, _ := os.ReadFile(file) // Without the file, no context is in use.
	return strings.TrimSpace(string(b))
}

// SetCurrentContext selects the saved login context that commands use without --context. An empty name selects none.
func SetCurrentContext(name string) error {
	file, err := ContextPath("in-use")
	if err == nil {
		err = renameio.WriteFile(file, []byte(name+"\n"), 0o600)
	}
	if err != nil {
		return fmt.Errorf("could not switch to context %s: %w", name, err)
	}
	return nil
}

func unknownContextError(name string) error {
	return message.Errorf("there is no context %q:"+
		"\nHINT: list contexts with 'matriarch context list', or create one with 'matriarch login'", name)
}

// ReadContext loads the saved login context with the given name. It refuses a file that other accounts can read,
// because the file contains a private key.
func ReadContext(name string) (*UserContext, error) {
	file, err := ContextPath(name + ".json")
	if err != nil {
		return nil, err
	}
	info, err := os.Stat(file)
	switch {
	case errors.Is(err, fs.ErrNotExist) || !ValidContextName.MatchString(name):
		return nil, unknownContextError(name)
	case err == nil && info.Mode().Perm()&0o077 != 0:
		return nil, message.Errorf("cannot use context %s: other accounts can read its private key:"+
			"\nHINT: run 'chmod 600 %s'", name, file)
	}
	u := &UserContext{Name: name}
	b, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(b, u)
	}
	if err == nil && (len(u.Nodes) == 0 || u.Key == "") {
		err = errors.New("the file has no node addresses or no key")
	}
	if err != nil {
		return nil, message.Errorf("could not read context %s: %w:\nHINT: log in again", name, err)
	}
	return u, nil
}

// FindContextFile returns the path of a saved login context's file, or an error if the file does not exist.
func FindContextFile(name string) (string, error) {
	file, err := ContextPath(name + ".json")
	if _, statErr := os.Lstat(file); errors.Is(statErr, fs.ErrNotExist) || !ValidContextName.MatchString(name) {
		return "", unknownContextError(name)
	}
	return file, err
}

// RemoveContext deletes a saved login context, including its private key. If it was the current context, there is no
// current context afterwards.
func RemoveContext(name string) error {
	file, err := FindContextFile(name)
	if err != nil {
		return err
	}
	err = os.Remove(file)
	if err == nil && name == CurrentContext() {
		err = SetCurrentContext("")
	}
	if err != nil {
		return fmt.Errorf("could not remove context %s: %w", name, err)
	}
	return nil
}

// CreateFile creates the temporary file to which Commit later writes the login context. A login creates the file before
// it redeems its single-use token, so that the token is not wasted if the key cannot be saved.
func (u *UserContext) CreateFile() (pending *renameio.PendingFile, err error) {
	file, err := ContextPath(u.Name + ".json")
	if err == nil {
		err = os.MkdirAll(filepath.Dir(file), 0o700)
	}
	if err == nil {
		pending, err = renameio.NewPendingFile(file, renameio.WithStaticPermissions(0o600))
	}
	if err != nil {
		return nil, fmt.Errorf("could not save context %s: %w", u.Name, err)
	}
	return pending, nil
}

// Commit writes the login context to the temporary file, and atomically renames that file to the context's file.
func (u *UserContext) Commit(pending *renameio.PendingFile) error {
	enc := json.NewEncoder(pending)
	enc.SetIndent("", "  ")
	if err := errors.Join(enc.Encode(u), pending.CloseAtomicallyReplace()); err != nil {
		return fmt.Errorf("could not save context %s: %w", u.Name, err)
	}
	return nil
}

// SaveCAs replaces the CA certificates in the saved login context with cas, the certificates that the cluster trusts
// now. It ignores errors, because the next connection to the cluster tries again.
func (u UserContext) SaveCAs(cas []byte) {
	u.CAs = string(cas)
	if pending, err := u.CreateFile(); err == nil {
		_ = u.Commit(pending)
		_ = pending.Cleanup()
	}
}

func openAsUser(u *UserContext) (Client, error) {
	key, err := transport.LoadUserKey([]byte(u.Key))
	if err != nil {
		return nil, message.Errorf("could not load the key of context %s: %w:\nHINT: log in again", u.Name, err)
	}
	dialer := &transport.UserDialer{
		Network: transport.TCP{}, ClusterID: u.ClusterID, Key: key, CAs: []byte(u.CAs), OnNewCAs: u.SaveCAs,
	}
	return admin.NewUserClient(dialer, u.Nodes), nil
}
