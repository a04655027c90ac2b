package account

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

	"golang.org/x/sys/unix"
)

// walledIn has this program, started once more, be a confined process that looks around in a folder.
const walledIn = "MATRIARCH_TEST_CONFINED"

func TestMain(m *testing.M) {
	if dir := os.Getenv(walledIn); dir != "" {
		lookAround(dir)
		return
	}
	os.Exit(m.Run())
}

// stranger is an account that owns nothing here.
var stranger = Account{Name: "stranger", UID: 4711, GID: 4712, Groups: []uint32{4713}}

// house is a folder of root's that all can enter, with a private file in it and a folder of the stranger's.
func house(t *testing.T) (dir, theirs string) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root can take the rights of others")
	}
	dir, err := os.MkdirTemp("/tmp", "account-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	theirs = filepath.Join(dir, "theirs")
	if err := errors.Join(os.Chmod(dir, 0o755), os.WriteFile(filepath.Join(dir, "secret"), []byte("of root"), 0o600), //nolint:gosec // for all to enter
		os.Mkdir(theirs, 0o700), os.Chown(theirs, int(stranger.UID), int(stranger.GID))); err != nil {
		t.Fatal(err)
	}
	return dir, theirs
}

func TestDo(t *testing.T) {
	dir, theirs := house(t)
	secret, made := filepath.Join(dir, "secret"), filepath.Join(theirs, "made")
	var during sync.WaitGroup
	err := stranger.Do(func() error {
		if _, err := os.ReadFile(secret); !errors.Is(err, fs.ErrPermission) {
			t.Errorf("the account reads what is root's: %v", err)
		}
		during.Go(func() {
			if _, err := os.ReadFile(secret); err != nil {
				t.Errorf("another goroutine has lost its rights: %v", err)
			}
		})
		during.Wait()
		return os.WriteFile(made, nil, 0o640)
	})
	if err != nil {
		t.Fatal(err)
	}
	st, err := os.Stat(made)
	if err != nil || Owner(st) != stranger.UID || Group(st) != stranger.GID {
		t.Errorf("made by uid %d, gid %d: %v", Owner(st), Group(st), err)
	}
	var all sync.WaitGroup
	for range 50 { // whatever thread they get
		all.Go(func() {
			if err := stranger.Do(func() error { _, err := os.ReadFile(secret); return err }); !errors.Is(err, fs.ErrPermission) {
				t.Errorf("the account reads what is root's: %v", err)
			}
			if _, err := os.ReadFile(secret); err != nil {
				t.Errorf("a thread kept the account's rights: %v", err)
			}
		})
	}
	all.Wait()
}

// TestReadFile: what the account may put in the place of a file.
func TestReadFile(t *testing.T) {
	dir, theirs := house(t)
	secret, place := filepath.Join(dir, "secret"), filepath.Join(theirs, "place")
	held, err := os.Open(secret)
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	link := func(to string) func() error { return func() error { return os.Symlink(to, place) } }
	for _, tc := range []struct {
		name string
		put  func() error
		want error // nil: "theirs" can be read
	}{
		{"a file", func() error { return os.WriteFile(place, []byte("theirs"), 0o600) }, nil},
		{"a link to a file of its own", func() error {
			return errors.Join(os.WriteFile(place+".real", []byte("theirs"), 0o600), os.Symlink(place+".real", place))
		}, nil},
		{"a link to a file of root's", link(secret), fs.ErrPermission},
		{"a link to a file that this process has open", link(fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), held.Fd())), unix.ELOOP},
		{"a link to the memory map of this process", link("/proc/self/maps"), ErrNotRegular},
		{"a pipe", func() error { return syscall.Mkfifo(place, 0o600) }, ErrNotRegular},
		{"a device without an end", link("/dev/zero"), ErrNotRegular},
		{"a folder", func() error { return os.Mkdir(place, 0o700) }, ErrNotRegular},
		{"a file of a terabyte", func() error {
			return errors.Join(os.WriteFile(place, nil, 0o600), os.Truncate(place, 1<<40))
		}, ErrTooLarge},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if err := stranger.Do(tc.put); err != nil {
				t.Fatal(err)
			}
			defer os.RemoveAll(place)
			b, err := stranger.ReadFile(place, 1<<10)
			if !errors.Is(err, tc.want) || (tc.want == nil && string(b) != "theirs") {
				t.Errorf("%q, %v", b, err)
			}
			by, err := ReadConfigured(place, 1<<10)
			if !errors.Is(err, tc.want) && !strings.Contains(fmt.Sprint(err), "unknown userid") {
				t.Errorf("by who decides: %q, %v", by, err)
			}
		})
	}
}

func TestControllingUID(t *testing.T) {
	dir, theirs := house(t)
	shared, sticky, listed := filepath.Join(dir, "shared"), filepath.Join(dir, "sticky"), filepath.Join(dir, "listed")
	out, in := filepath.Join(dir, "out"), filepath.Join(theirs, "in")
	err := errors.Join(
		os.Mkdir(shared, 0o700), os.Chmod(shared, 0o777), os.Mkdir(sticky, 0o700), os.Chmod(sticky, 0o777|os.ModeSticky), //nolint:gosec // what is under test
		os.Mkdir(filepath.Join(sticky, "roots"), 0o755), os.Symlink(theirs, out), os.Symlink(dir, in), os.Mkdir(listed, 0o700),
	)
	if err != nil {
		t.Fatal(err)
	}
	byList := MultipleAccounts
	if err := unix.Setxattr(listed, "system.posix_acl_access", mayWrite(stranger.UID), 0); errors.Is(err, unix.ENOTSUP) {
		byList = 0 // this file system has no access lists
	} else if err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]uint32{
		dir: 0, filepath.Join(dir, "secret"): 0, filepath.Join(dir, "not", "there"): 0, "/": 0, "/proc/self/status": 0,
		theirs: stranger.UID, filepath.Join(theirs, "x"): stranger.UID, out: stranger.UID, filepath.Join(out, "x"): stranger.UID,
		filepath.Join(in, "secret"): stranger.UID, // root's, but the account decides whether
		out + "/../secret":          stranger.UID, // the kernel goes by the folder that the link names
		dir + "/./not/../secret":    0, dir + "//secret/": 0,
		shared: MultipleAccounts, filepath.Join(shared, "x"): MultipleAccounts,
		sticky: MultipleAccounts, filepath.Join(sticky, "x"): MultipleAccounts, filepath.Join(sticky, "roots"): 0, filepath.Join(sticky, "roots", "x"): 0,
		listed: byList, filepath.Join(listed, "x"): byList,
	} {
		if got, err := ControllingUID(path); got != want || err != nil {
			t.Errorf("%s: uid %d, want %d: %v", path, got, want, err)
		}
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
	dir, _ := house(t)
	file := filepath.Join(dir, "secret")
	for _, tc := range []struct {
		mode    os.FileMode
		gid     int
		refused bool
	}{{0o640, 4711, false}, {0o660, 0, false}, {0o660, 4711, true}, {0o602, 0, true}} {
		if err := errors.Join(os.Chown(file, 0, tc.gid), os.Chmod(file, tc.mode)); err != nil {
			t.Fatal(err)
		}
		if err := CheckOnlyRootCanChange(file); (err != nil) != tc.refused {
			t.Errorf("mode %o, group %d: %v", tc.mode, tc.gid, err)
		}
	}
}

// mayWrite is an access list, as the kernel keeps it (acl(5)), with all rights for the owner and for one account more.
func mayWrite(uid uint32) []byte {
	const all, nobodys = 7, ^uint32(0)
	list := binary.LittleEndian.AppendUint32(nil, 2) // its version
	for _, entry := range []struct {
		kind, rights uint16
		id           uint32
	}{{0x01, all, nobodys}, {0x02, all, uid}, {0x04, 0, nobodys}, {0x10, all, nobodys}, {0x20, 0, nobodys}} {
		list = binary.LittleEndian.AppendUint16(binary.LittleEndian.AppendUint16(list, entry.kind), entry.rights)
		list = binary.LittleEndian.AppendUint32(list, entry.id)
	}
	return list
}

// TestConfine: a confined process reads and writes nothing of root's outside of its places, by whatever thread, and its children can.
func TestConfine(t *testing.T) {
	dir, theirs := house(t)
	for _, d := range []string{"own", "entries", "read", "outside"} {
		if err := errors.Join(os.Mkdir(filepath.Join(dir, d), 0o700), os.WriteFile(filepath.Join(dir, d, "file"), []byte(d), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	if err := stranger.Do(func() error { return os.WriteFile(filepath.Join(theirs, "file"), []byte("theirs"), 0o600) }); err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self)
	cmd.Env = append(os.Environ(), walledIn+"="+dir)
	out, err := cmd.CombinedOutput()
	if strings.HasPrefix(string(out), "SKIP") {
		t.Skip(string(out))
	}
	if err != nil || string(out) != "confined\n" {
		t.Errorf("%v\n%s", err, out)
	}
	t.Logf("%s", out)
}

// lookAround prints what a confined process can do and should not, or cannot and should.
func lookAround(dir string) {
	in := func(name ...string) string { return filepath.Join(append([]string{dir}, name...)...) }
	walled, err := Confine(AllowedDirs{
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
	check := func(what string, able bool, err error) {
		if denied := errors.Is(err, fs.ErrPermission) || errors.Is(err, unix.EXDEV); able != (err == nil) || able == denied {
			fmt.Printf("%s: %v\n", what, err)
			failed = true
		}
	}
	read := func(path string) func() error { return func() error { _, err := os.ReadFile(path); return err } }
	write := func(path string) func() error { return func() error { return os.WriteFile(path, []byte("x"), 0o600) } }
	var all sync.WaitGroup
	for range 20 {
		all.Go(func() {
			for _, d := range []string{"own", "entries", "read", "outside", "theirs"} {
				check("any thread reads "+d, false, read(in(d, "file"))())
				check("any thread writes "+d, false, write(in(d, "new"))())
			}
		})
	}
	all.Wait()
	check("the account reads its own", true, stranger.Do(read(in("theirs", "file"))))
	check("the account reads root's", false, stranger.Do(read(in("own", "file"))))
	check("the account gives files away", false, stranger.Do(func() error { return os.Lchown(in("theirs", "file"), 0, 0) }))
	check("any thread gives files away", false, os.Lchown(in("theirs", "file"), 0, 0))
	check("root's work gives files away", true, WithOwnRights(func() error { return os.Lchown(in("own", "file"), 0, 0) }))
	check("root's work reads its own", true, WithOwnRights(read(in("own", "file"))))
	check("root's work writes its own", true, WithOwnRights(write(in("own", "new"))))
	check("root's work reads the account's", false, WithOwnRights(read(in("theirs", "file"))))
	check("root's work makes a folder among entries", true, WithOwnRights(func() error { return os.Mkdir(in("entries", "new"), 0o700) }))
	check("root's work reads what was named", true, WithOwnRights(read(in("read", "file"))))
	create := func(dir string) error {
		return stranger.WithCreateRights(dir, func() error { return os.Mkdir(dir, 0o700) })
	}
	check("root creates a listed directory", true, create(in("outside", "listed")))
	check("root creates a directory beside a listed one", false, create(in("outside", "unlisted")))
	check("root creates an unlisted directory among its own", false, create(in("own", "unlisted")))
	if walled {
		check("root's work reads outside", false, WithOwnRights(read(in("outside", "file"))))
		check("root's work writes outside", false, WithOwnRights(write(in("outside", "new"))))
		check("root's work reads among entries", false, WithOwnRights(read(in("entries", "file"))))
		check("root's work writes what was named", false, WithOwnRights(write(in("read", "file"))))
	}
	cmd := exec.Command("cat", in("outside", "file"))
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{}}
	cmd.WaitDelay = time.Second
	check("a child has root's rights", true, cmd.Run())
	if !failed {
		fmt.Println("confined")
	}
}
