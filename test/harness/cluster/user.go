package cluster

import (
	"os"
	"os/user"
	"strconv"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// AsPostgres returns the attributes that run a child process as PostgreSQL's account, because PostgreSQL refuses to run
// as root. It returns nil unless the test runs as root.
func AsPostgres(t testing.TB) *syscall.SysProcAttr { return As(t, "postgres") }

// As returns the attributes that run a child process as the named user. It returns nil unless the test runs as root.
func As(t testing.TB, name string) *syscall.SysProcAttr {
	t.Helper()
	if os.Geteuid() != 0 {
		return nil
	}
	uid, gid := IDs(t, name)
	return &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: gid}}
}

// IDs returns the user ID and group ID of a user.
func IDs(t testing.TB, name string) (uid, gid uint32) {
	t.Helper()
	u, err := user.Lookup(name)
	require.NoError(t, err)
	a, err1 := strconv.ParseUint(u.Uid, 10, 32)
	b, err2 := strconv.ParseUint(u.Gid, 10, 32)
	if err1 != nil || err2 != nil {
		t.Fatalf("user %s has the invalid IDs %s and %s", name, u.Uid, u.Gid)
	}
	return uint32(a), uint32(b)
}
