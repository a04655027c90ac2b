package osuser

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// envConfinedDir is an environment variable that makes the test binary confine itself and test its access to the given
// directory.
const envConfinedDir = "MATRIARCH_TEST_CONFINED"

func TestMain(m *testing.M) {
	if dir := os.Getenv(envConfinedDir); dir != "" {
		reportConfinedAccess(dir)
		return
	}
	os.Exit(m.Run())
}

// testUser is an account that owns no files on this machine.
var testUser = Account{Name: "testuser", UID: 4711, GID: 4712, Groups: []uint32{4713}}

// makeTestDirs creates a directory that root owns and all accounts can enter. It contains a private file of root, and a
// subdirectory that testUser owns.
func makeTestDirs(t *testing.T) (dir, userDir string) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("switching accounts needs root")
	}
	dir, err := os.MkdirTemp("/tmp", "account-")
	require.NoError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	userDir = filepath.Join(dir, "user")
	if err := errors.Join(
		os.Chmod(dir, 0o755), //nolint:gosec // all accounts may enter
		os.WriteFile(filepath.Join(dir, "secret"), []byte("of root"), 0o600),
		os.Mkdir(userDir, 0o700),
		os.Chown(userDir, int(testUser.UID), int(testUser.GID)),
	); err != nil {
		t.Fatal(err)
	}
	return dir, userDir
}

func TestDo(t *testing.T) {
	dir, userDir := makeTestDirs(t)
	secret, created := filepath.Join(dir, "secret"), filepath.Join(userDir, "made")
	var during sync.WaitGroup
	err := testUser.Do(func() error {
		if _, err := os.ReadFile(secret); !errors.Is(err, fs.ErrPermission) {
			t.Errorf("the account reads root's file: got %v, want a permission error", err)
		}
		during.Go(func() {
			if _, err := os.ReadFile(secret); err != nil {
				t.Errorf("another goroutine has lost its rights: %v", err)
			}
		})
		during.Wait()
		return os.WriteFile(created, nil, 0o640)
	})
	require.NoError(t, err)
	st, err := os.Stat(created)
	require.NoError(t, err)
	require.Equal(t, testUser.UID, Owner(st))
	require.Equal(t, testUser.GID, Group(st))
	var all sync.WaitGroup
	for range 50 { // The goroutines run on arbitrary threads.
		all.Go(func() {
			err := testUser.Do(func() error { _, err := os.ReadFile(secret); return err })
			if !errors.Is(err, fs.ErrPermission) {
				t.Errorf("the account reads root's file: got %v, want a permission error", err)
			}
			if _, err := os.ReadFile(secret); err != nil {
				t.Errorf("a thread kept the account's rights: %v", err)
			}
		})
	}
	all.Wait()
}

// TestReadFile checks that reading is safe whatever the account has put at the path: a link, a pipe, a device or a huge
// file.
func TestReadFile(t *testing.T) {
	dir, userDir := makeTestDirs(t)
	secret, place := filepath.Join(dir, "secret"), filepath.Join(userDir, "place")
	held, err := os.Open(secret)
	require.NoError(t, err)
	defer held.Close()
	link := func(to string) func() error { return func() error { return os.Symlink(to, place) } }
	for _, tc := range []struct {
		name string
		put  func() error
		// nil if the file can be read
		want error // nil if the file can be read
	}{
		{"a file", func() error { return os.WriteFile(place, []byte("user"), 0o600) }, nil},
		{"a link to a file of its own", func() error {
			return errors.Join(os.WriteFile(place+".real", []byte("user"), 0o600), os.Symlink(place+".real", place))
		}, nil},
		{"a link to a file of root's", link(secret), fs.ErrPermission},
		{
			"a link to a file that this process has open",
			link(fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), held.Fd())), unix.ELOOP,
		},
		{"a link to the memory map of this process", link("/proc/self/maps"), ErrNotRegular},
		{"a pipe", func() error { return syscall.Mkfifo(place, 0o600) }, ErrNotRegular},
		{"an endless device", link("/dev/zero"), ErrNotRegular},
		{"a directory", func() error { return os.Mkdir(place, 0o700) }, ErrNotRegular},
		{"a file of a terabyte", func() error {
			return errors.Join(os.WriteFile(place, nil, 0o600), os.Truncate(place, 1<<40))
		}, ErrTooLarge},
	} {
		t.Run(tc.name, func(t *testing.T) {
			require.NoError(t, testUser.Do(tc.put))
			defer os.RemoveAll(place)
			b, err := testUser.ReadFile(place, 1<<10)
			require.ErrorIs(t, err, tc.want)
			require.False(t, tc.want == nil && string(b) != "user")
			by, err := ReadConfigured(place, 1<<10)
			if !errors.Is(err, tc.want) && !strings.Contains(fmt.Sprint(err), "unknown userid") {
				t.Errorf("ReadConfigured returned %q, %v", by, err)
			}
		})
	}
}

func TestControllingUID(t *testing.T) {
	dir, userDir := makeTestDirs(t)
	shared, sticky, listed := filepath.Join(dir, "shared"), filepath.Join(dir, "sticky"), filepath.Join(dir, "listed")
	out, in := filepath.Join(dir, "out"), filepath.Join(userDir, "in")
	err := errors.Join(
		os.Mkdir(shared, 0o700), os.Chmod(shared, 0o777), //nolint:gosec // the test needs this mode
		os.Mkdir(sticky, 0o700), os.Chmod(sticky, 0o777|os.ModeSticky), //nolint:gosec // the test needs this mode
		os.Mkdir(filepath.Join(sticky, "roots"), 0o755),
		os.Symlink(userDir, out), os.Symlink(dir, in), os.Mkdir(listed, 0o700),
	)
	require.NoError(t, err)
	wantWithACL := MultipleAccounts
	err = unix.Setxattr(listed, "system.posix_acl_access", writableACL(testUser.UID), 0)
	if errors.Is(err, unix.ENOTSUP) {
		wantWithACL = 0 // This file system has no ACLs.
	} else if err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]uint32{
		dir:                                 0,
		filepath.Join(dir, "secret"):        0,
		filepath.Join(dir, "not", "there"):  0,
		"/":                                 0,
		"/proc/self/status":                 0,
		userDir:                             testUser.UID,
		filepath.Join(userDir, "x"):         testUser.UID,
		out:                                 testUser.UID,
		filepath.Join(out, "x"):             testUser.UID,
		filepath.Join(in, "secret"):         testUser.UID, // Root owns the file, but the account controls the link.
		out + "/../secret":                  testUser.UID, // The kernel resolves ".." from the link's target.
		dir + "/./not/../secret":            0,
		dir + "//secret/":                   0,
		shared:                              MultipleAccounts,
		filepath.Join(shared, "x"):          MultipleAccounts,
		sticky:                              MultipleAccounts,
		filepath.Join(sticky, "x"):          MultipleAccounts,
		filepath.Join(sticky, "roots"):      0,
		filepath.Join(sticky, "roots", "x"): 0,
		listed:                              wantWithACL,
		filepath.Join(listed, "x"):          wantWithACL,
	} {
		got, err := ControllingUID(path)
		require.Equal(t, want, got, path)
		require.NoError(t, err, path)
		if err := CheckOnlyRootCanChange(path); (err == nil) != (want == 0) {
			t.Errorf("%s: %v", path, err)
		}
		creatable := want == 0 || path == filepath.Join(sticky, "x")
		if err := CheckOnlyRootCanChangeOnceCreated(path); (err == nil) != creatable {
			t.Errorf("%s, once created: %v", path, err)
		}
	}
}

func TestWriteBitsOfFileCount(t *testing.T) {
	dir, _ := makeTestDirs(t)
	file := filepath.Join(dir, "secret")
	for _, tc := range []struct {
		mode    os.FileMode
		gid     int
		refused bool
	}{{0o640, 4711, false}, {0o660, 0, false}, {0o660, 4711, true}, {0o602, 0, true}} {
		require.NoError(t, errors.Join(os.Chown(file, 0, tc.gid), os.Chmod(file, tc.mode)))
		if err := CheckOnlyRootCanChange(file); (err != nil) != tc.refused {
			t.Errorf("mode %o, group %d: %v", tc.mode, tc.gid, err)
		}
	}
}

// writableACL returns a POSIX ACL in the kernel's binary format that grants all permissions to the owner and to uid.
func writableACL(uid uint32) []byte {
	const all, noID = 7, ^uint32(0)
	list := binary.LittleEndian.AppendUint32(nil, 2) // the format's version
	for _, entry := range []struct {
		kind, rights uint16
		id           uint32
	}{{0x01, all, noID}, {0x02, all, uid}, {0x04, 0, noID}, {0x10, all, noID}, {0x20, 0, noID}} {
		list = binary.LittleEndian.AppendUint16(binary.LittleEndian.AppendUint16(list, entry.kind), entry.rights)
		list = binary.LittleEndian.AppendUint32(list, entry.id)
	}
	return list
}

// TestConfine checks that no thread of a confined process can read or write root's files outside the allowed
// directories, but that its child processes can.
func TestConfine(t *testing.T) {
	dir, userDir := makeTestDirs(t)
	for _, d := range []string{"own", "entries", "read", "outside"} {
		err := errors.Join(
			os.Mkdir(filepath.Join(dir, d), 0o700),
			os.WriteFile(filepath.Join(dir, d, "file"), []byte(d), 0o600),
		)
		require.NoError(t, err)
	}
	writeFile := func() error { return os.WriteFile(filepath.Join(userDir, "file"), []byte("user"), 0o600) }
	require.NoError(t, testUser.Do(writeFile))
	self, err := os.Executable()
	require.NoError(t, err)
	cmd := exec.Command(self)
	cmd.Env = append(os.Environ(), envConfinedDir+"="+dir)
	out, err := cmd.CombinedOutput()
	if strings.HasPrefix(string(out), "SKIP") {
		t.Skip(string(out))
	}
	require.NoError(t, err)
	require.Equal(t, "confined\n", string(out))
	t.Logf("%s", out)
}

// reportConfinedAccess confines this process, and prints each access that is wrongly allowed or wrongly denied.
func reportConfinedAccess(dir string) {
	in := func(name ...string) string { return filepath.Join(append([]string{dir}, name...)...) }
	hasLandlock, err := Confine(AllowedDirs{
		Own: []string{in("own")}, Entries: []string{in("entries")}, Read: []string{in("read"), in("missing")},
		Create: []string{in("outside", "listed")},
	})
	if errors.Is(err, syscall.ENOTSUP) {
		fmt.Println("SKIP: this test was built with cgo, which cannot change all threads")
		return
	}
	if err != nil {
		fmt.Println(err)
		return
	}
	failed := false
	check := func(what string, wantAllowed bool, err error) {
		denied := errors.Is(err, fs.ErrPermission) || errors.Is(err, unix.EXDEV)
		if wantAllowed != (err == nil) || wantAllowed == denied {
			fmt.Printf("%s: %v\n", what, err)
			failed = true
		}
	}
	read := func(path string) func() error { return func() error { _, err := os.ReadFile(path); return err } }
	write := func(path string) func() error { return func() error { return os.WriteFile(path, []byte("x"), 0o600) } }
	var all sync.WaitGroup
	for range 20 {
		all.Go(func() {
			for _, d := range []string{"own", "entries", "read", "outside", "user"} {
				check("any thread reads "+d, false, read(in(d, "file"))())
				check("any thread writes "+d, false, write(in(d, "new"))())
			}
		})
	}
	all.Wait()
	check("the account reads its own", true, testUser.Do(read(in("user", "file"))))
	check("the caller reads the account's file afterwards", false, read(in("user", "file"))())
	after := func(first, second func() error) func() error {
		return func() error { return errors.Join(first(), second()) }
	}
	nested := func() error { return testUser.Do(read(in("user", "file"))) }
	check("the account reads after a nested call", true, testUser.Do(after(nested, read(in("user", "file")))))
	check("WithOwnRights reads after a nested call", true, WithOwnRights(after(nested, read(in("own", "file")))))
	check("the account reads root's", false, testUser.Do(read(in("own", "file"))))
	check("the account changes an owner", false,
		testUser.Do(func() error { return os.Lchown(in("user", "file"), 0, 0) }))
	check("any thread changes an owner", false, os.Lchown(in("user", "file"), 0, 0))
	check("WithOwnRights changes an owner", true,
		WithOwnRights(func() error { return os.Lchown(in("own", "file"), 0, 0) }))
	check("WithOwnRights reads in Own", true, WithOwnRights(read(in("own", "file"))))
	check("WithOwnRights writes in Own", true, WithOwnRights(write(in("own", "new"))))
	check("WithOwnRights reads the account's file", false, WithOwnRights(read(in("user", "file"))))
	check("WithOwnRights creates a directory in Entries", true,
		WithOwnRights(func() error { return os.Mkdir(in("entries", "new"), 0o700) }))
	check("WithOwnRights reads in Read", true, WithOwnRights(read(in("read", "file"))))
	create := func(dir string) error {
		return testUser.WithCreateRights(dir, func() error { return os.Mkdir(dir, 0o700) })
	}
	check("root creates a listed directory", true, create(in("outside", "listed")))
	check("root creates a directory beside a listed one", false, create(in("outside", "unlisted")))
	check("root creates an unlisted directory among its own", false, create(in("own", "unlisted")))
	if hasLandlock {
		check("WithOwnRights reads outside", false, WithOwnRights(read(in("outside", "file"))))
		check("WithOwnRights writes outside", false, WithOwnRights(write(in("outside", "new"))))
		check("WithOwnRights reads in Entries", false, WithOwnRights(read(in("entries", "file"))))
		check("WithOwnRights writes in Read", false, WithOwnRights(write(in("read", "file"))))
	}
	cmd := exec.Command("cat", in("outside", "file"))
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{}}
	cmd.WaitDelay = time.Second
	check("a child has root's rights", true, cmd.Run())
	if !failed {
		fmt.Println("confined")
	}
}

func TestCheckControlsBelowOwnDirectory(t *testing.T) {
	dir, userDir := makeTestDirs(t)
	t.Chdir(userDir)
	require.NoError(t, errors.Join(
		os.WriteFile("own", nil, 0o600), os.Chown("own", int(testUser.UID), -1),
		os.WriteFile("foreign", nil, 0o600), os.Chown("foreign", int(testUser.UID)+1, -1),
		os.WriteFile("writable", nil, 0o600), unix.Chmod("writable", 0o666),
		os.Mkdir("shared", 0o700), unix.Chmod("shared", 0o777),
		os.Symlink(dir, "safe"), os.Symlink("shared", "unsafe"),
	))
	for path, isAccepted := range map[string]bool{
		".": true, "own": true, "safe/secret": true,
		"foreign": false, "writable": false, "shared/x": false, "unsafe/x": false,
	} {
		if err := testUser.CheckControls(filepath.Join(userDir, path)); (err == nil) != isAccepted {
			t.Errorf("%s: got %v", path, err)
		}
	}
}
