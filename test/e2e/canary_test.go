package e2e

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/big"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"matriarch/test/harness/cluster"
)

// These are the files in canaries.dir. Root owns them, and the attacker's links point to them.
const (
	canaryKey     = "key.pem"         // a private key, like that of the CA
	canaryCert    = "cert.pem"        // the key's certificate; readable by all users
	canaryPlain   = "plain"           // mode 0600
	canaryShared  = "shared"          // mode 0640
	canaryProgram = "program"         // executable by root
	canaryLog     = "postgresql.log"  // has the name of PostgreSQL's log
	canaryClone   = "pgdata.clone"    // a directory with the name of an unfinished clone
	canaryInside  = "pgdata.clone/in" // a file in that directory
)

// canaries are files of root's that no process should access during a test. Inotify reports every read and change.
type canaries struct {
	t           *testing.T
	within      string // the directory that is searched for copies of the files
	dir         string
	secrets     map[string]string // a unique text for each file
	initialStat map[string]unix.Stat_t
	notify      int
	watched     map[int]string
}

func newCanaries(t *testing.T, within string) *canaries {
	t.Helper()
	k := &canaries{t: t, within: within, dir: filepath.Join(within, "of-root"), notify: -1}
	k.recreate()
	t.Cleanup(func() { _ = unix.Close(k.notify) })
	return k
}

func (k *canaries) path(name string) string { return filepath.Join(k.dir, name) }

func (k *canaries) must(err error) {
	k.t.Helper()
	require.NoError(k.t, err)
}

// recreate creates the files from scratch, with new contents.
func (k *canaries) recreate() {
	k.t.Helper()
	if k.notify >= 0 {
		k.must(unix.Close(k.notify))
		// Do not delete the directory, because a server may be running in it.
		k.must(os.Rename(k.dir, filepath.Join(k.within, "was-"+rand.Text())))
	}
	k.secrets, k.initialStat, k.watched = map[string]string{}, map[string]unix.Stat_t{}, map[int]string{}
	for _, d := range []string{k.dir, k.path(canaryClone)} {
		k.must(os.Mkdir(d, 0o755)) //nolint:gosec // The mode is that of /etc.
	}
	for name, mode := range map[string]fs.FileMode{
		canaryPlain: 0o600, canaryShared: 0o640, canaryProgram: 0o700,
		canaryLog: 0o600, canaryInside: 0o600,
	} {
		k.secrets[name] = rand.Text()
		text := k.secrets[name] + "\n"
		if name == canaryProgram {
			text = "#!/bin/sh\n# " + text
		}
		k.must(os.WriteFile(k.path(name), []byte(text), mode))
	}
	k.writeKeyPair()
	k.watch()
}

func (k *canaries) writeKeyPair() {
	k.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	k.must(err)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	k.must(err)
	text := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
	k.secrets[canaryKey] = strings.Split(string(text), "\n")[1]
	k.must(os.WriteFile(k.path(canaryKey), text, 0o600))
	about := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "root's"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, DNSNames: []string{"localhost"},
	}
	cert, err := x509.CreateCertificate(rand.Reader, about, about, key.Public(), key)
	k.must(err)
	certPEM := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})
	k.must(os.WriteFile(k.path(canaryCert), certPEM, 0o644)) //nolint:gosec // A certificate is public.
}

// These inotify events must not occur on the canaries.
const (
	fileEvents = unix.IN_OPEN | unix.IN_ACCESS | unix.IN_MODIFY | unix.IN_ATTRIB |
		unix.IN_MOVE_SELF | unix.IN_DELETE_SELF
	directoryEvents = unix.IN_CREATE | unix.IN_DELETE | unix.IN_MOVED_FROM | unix.IN_MOVED_TO | unix.IN_ATTRIB
)

var eventNames = map[uint32]string{
	unix.IN_OPEN:        "opened",
	unix.IN_ACCESS:      "read",
	unix.IN_MODIFY:      "written to",
	unix.IN_ATTRIB:      "given another owner, mode or name",
	unix.IN_MOVE_SELF:   "moved",
	unix.IN_DELETE_SELF: "deleted",
	unix.IN_CREATE:      "given the new entry",
	unix.IN_DELETE:      "stripped of the entry",
	unix.IN_MOVED_FROM:  "stripped of the entry",
	unix.IN_MOVED_TO:    "given the new entry",
}

func (k *canaries) watch() {
	k.t.Helper()
	var err error
	k.notify, err = unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	k.must(err)
	for _, name := range slices.Concat([]string{".", canaryClone, canaryCert}, slices.Collect(maps.Keys(k.secrets))) {
		var st unix.Stat_t
		k.must(unix.Lstat(k.path(name), &st))
		k.initialStat[name] = st
		mask := uint32(fileEvents)
		switch {
		case st.Mode&unix.S_IFMT == unix.S_IFDIR:
			mask = directoryEvents
		case name == canaryCert:
			mask &^= unix.IN_OPEN | unix.IN_ACCESS
		}
		wd, err := unix.InotifyAddWatch(k.notify, k.path(name), mask)
		k.must(err)
		k.watched[wd] = name
	}
}

// events returns the distinct inotify events since the last call.
func (k *canaries) events() []string {
	k.t.Helper()
	seen := map[string]bool{}
	buf := make([]byte, 64<<10)
	for {
		n, err := unix.Read(k.notify, buf)
		if errors.Is(err, unix.EAGAIN) {
			return slices.Sorted(maps.Keys(seen))
		}
		k.must(err)
		for at := 0; at+unix.SizeofInotifyEvent <= n; {
			e := (*unix.InotifyEvent)(unsafe.Pointer(&buf[at])) //nolint:gosec // See inotify(7).
			nameStart := at + unix.SizeofInotifyEvent
			entry := strings.TrimRight(string(buf[nameStart:nameStart+int(e.Len)]), "\x00")
			at += unix.SizeofInotifyEvent + int(e.Len)
			for bit, name := range eventNames {
				if e.Mask&bit != 0 {
					event := fmt.Sprintf("%s was %s %s", k.path(k.watched[int(e.Wd)]), name, entry)
					seen[strings.TrimSpace(event)] = true
				}
			}
		}
	}
}

// wantUntouched fails the test if a canary was read, changed, or copied to a place that PostgreSQL's account can read.
// After a failure, it recreates the canaries for the next subtest.
func (k *canaries) wantUntouched(t *testing.T) {
	t.Helper()
	k.t = t
	found := append(k.events(), k.changes()...)
	for _, what := range append(found, k.leaks()...) {
		t.Error("a file of root's: " + what)
	}
	if t.Failed() {
		k.recreate()
	}
}

func (k *canaries) changes() (found []string) {
	for name, was := range k.initialStat {
		var st unix.Stat_t
		if err := unix.Lstat(k.path(name), &st); err != nil {
			found = append(found, err.Error())
		} else if st.Ino != was.Ino || st.Ctim != was.Ctim || st.Uid != was.Uid || st.Gid != was.Gid ||
			st.Mode != was.Mode || st.Nlink != was.Nlink || st.Size != was.Size {
			found = append(found, fmt.Sprintf("%s has owner %d, mode %o, %d bytes, inode %d; it had %d, %o, %d, %d",
				k.path(name), st.Uid, st.Mode, st.Size, st.Ino, was.Uid, was.Mode, was.Size, was.Ino))
		}
	}
	return found
}

// leaks searches all files that PostgreSQL's account can read for the contents of the canaries.
func (k *canaries) leaks() (found []string) {
	k.t.Helper()
	// Larger files are the attacker's own sparse files.
	args := []string{k.within, "-type", "f", "-size", "-256M", "-exec", "grep", "-lF"}
	for _, secret := range k.secrets {
		args = append(args, "-e", secret)
	}
	cmd := exec.CommandContext(k.t.Context(), "find", append(args, "{}", "+")...)
	cmd.SysProcAttr, cmd.Dir, cmd.Env = cluster.AsPostgres(k.t), "/", []string{"LC_ALL=C", "PATH=/usr/bin:/bin"}
	out, _ := cmd.Output() // Unreadable files are expected.
	for path := range strings.FieldsSeq(string(out)) {
		found = append(found, "its content is readable in "+path)
	}
	return found
}

// asPostgres runs a shell script as PostgreSQL's account, as COPY ... TO PROGRAM does. A failure is only logged,
// because the attacker is expected to be denied some operations.
func asPostgres(t *testing.T, script string, args ...string) {
	t.Helper()
	shellArgs := append([]string{"-euc", script, "-"}, args...)
	cmd := exec.CommandContext(context.WithoutCancel(t.Context()), "/bin/sh", shellArgs...)
	cmd.SysProcAttr, cmd.Dir = cluster.AsPostgres(t), "/"
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Logf("the attacker is refused: %v: %s", err, out)
	}
}

// processBlockedOnFIFO returns a root process of the node that is blocked opening a FIFO, or "" if there is none. Such
// a process would wait forever.
func processBlockedOnFIFO(n *cluster.Node) string {
	for _, p := range n.Processes() {
		pid, _, _ := strings.Cut(p, " ")
		tasks, _ := filepath.Glob("/proc/" + pid + "/task/*")
		for _, task := range tasks {
			st, err := os.Stat(task)
			if err != nil || st.Sys().(*syscall.Stat_t).Uid != 0 {
				continue
			}
			if at, err := os.ReadFile(task + "/wchan"); err == nil && string(at) == "wait_for_partner" {
				return p
			}
		}
	}
	return ""
}
