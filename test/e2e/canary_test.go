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

	"golang.org/x/sys/unix"

	"matriarch/test/harness/cluster"
)

// Files of root's in canaries.dir, for links to lead to.
const (
	canaryKey     = "key.pem"         // as the CA's, with its certificate beside it
	canaryCert    = "cert.pem"        // for everybody to read
	canaryPlain   = "plain"           // mode 0600
	canaryShared  = "shared"          // mode 0640
	canaryProgram = "program"         // root may run it
	canaryLog     = "postgresql.log"  // has the name of PostgreSQL's log
	canaryClone   = "pgdata.clone"    // a directory with the name of an unfinished clone
	canaryInside  = "pgdata.clone/in" // and a file in it
)

// canaries are files of root's that nobody has any business with while a test runs. The kernel tells of every look and change.
type canaries struct {
	t           *testing.T
	within      string // what PostgreSQL's account could have copied them to
	dir         string
	secrets     map[string]string // text that is nowhere else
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
	if err != nil {
		k.t.Fatal(err)
	}
}

// recreate makes them anew, with other contents.
func (k *canaries) recreate() {
	k.t.Helper()
	if k.notify >= 0 {
		k.must(unix.Close(k.notify))
		k.must(os.Rename(k.dir, filepath.Join(k.within, "was-"+rand.Text()))) // a server may have come to run in it
	}
	k.secrets, k.initialStat, k.watched = map[string]string{}, map[string]unix.Stat_t{}, map[int]string{}
	for _, d := range []string{k.dir, k.path(canaryClone)} {
		k.must(os.Mkdir(d, 0o755)) //nolint:gosec // as /etc is
	}
	for name, mode := range map[string]fs.FileMode{canaryPlain: 0o600, canaryShared: 0o640, canaryProgram: 0o700, canaryLog: 0o600, canaryInside: 0o600} {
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
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "root's"}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, DNSNames: []string{"localhost"},
	}
	cert, err := x509.CreateCertificate(rand.Reader, about, about, key.Public(), key)
	k.must(err)
	k.must(os.WriteFile(k.path(canaryCert), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o644)) //nolint:gosec // everybody may have it
}

// Events of files and of directories that nobody should cause.
const (
	fileEvents      = unix.IN_OPEN | unix.IN_ACCESS | unix.IN_MODIFY | unix.IN_ATTRIB | unix.IN_MOVE_SELF | unix.IN_DELETE_SELF
	directoryEvents = unix.IN_CREATE | unix.IN_DELETE | unix.IN_MOVED_FROM | unix.IN_MOVED_TO | unix.IN_ATTRIB
)

var eventNames = map[uint32]string{
	unix.IN_OPEN: "opened", unix.IN_ACCESS: "read", unix.IN_MODIFY: "written to", unix.IN_ATTRIB: "given another owner, mode or name",
	unix.IN_MOVE_SELF: "moved", unix.IN_DELETE_SELF: "deleted", unix.IN_CREATE: "given a new entry", unix.IN_DELETE: "robbed of an entry",
	unix.IN_MOVED_FROM: "robbed of an entry", unix.IN_MOVED_TO: "given a new entry",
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

// events are what the kernel has seen since the last call, each once.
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
			e := (*unix.InotifyEvent)(unsafe.Pointer(&buf[at])) //nolint:gosec // as inotify(7) has it
			entry := strings.TrimRight(string(buf[at+unix.SizeofInotifyEvent:at+unix.SizeofInotifyEvent+int(e.Len)]), "\x00")
			at += unix.SizeofInotifyEvent + int(e.Len)
			for bit, name := range eventNames {
				if e.Mask&bit != 0 {
					seen[strings.TrimSpace(fmt.Sprintf("%s was %s %s", k.path(k.watched[int(e.Wd)]), name, entry))] = true
				}
			}
		}
	}
}

// wantUntouched fails when one of them was read, changed, or copied to where PostgreSQL's account can read it. The next chapter gets new ones then.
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
		} else if st.Ino != was.Ino || st.Ctim != was.Ctim || st.Uid != was.Uid || st.Gid != was.Gid || st.Mode != was.Mode || st.Nlink != was.Nlink || st.Size != was.Size {
			found = append(found, fmt.Sprintf("%s has owner %d, mode %o, %d bytes, inode %d; it had %d, %o, %d, %d",
				k.path(name), st.Uid, st.Mode, st.Size, st.Ino, was.Uid, was.Mode, was.Size, was.Ino))
		}
	}
	return found
}

// leaks looks as PostgreSQL's account for the secrets in all that it can read.
func (k *canaries) leaks() (found []string) {
	k.t.Helper()
	args := []string{k.within, "-type", "f", "-size", "-256M", "-exec", "grep", "-lF"} // whatever is larger is the attacker's own, and empty
	for _, secret := range k.secrets {
		args = append(args, "-e", secret)
	}
	cmd := exec.CommandContext(k.t.Context(), "find", append(args, "{}", "+")...)
	cmd.SysProcAttr, cmd.Dir, cmd.Env = cluster.AsPostgres(k.t), "/", []string{"LC_ALL=C", "PATH=/usr/bin:/bin"}
	out, _ := cmd.Output() // what it may not read is no error
	for path := range strings.FieldsSeq(string(out)) {
		found = append(found, "what is in one can be read in "+path)
	}
	return found
}

// asPostgres runs a shell script as the database's account, as COPY ... TO PROGRAM does. What it is not allowed to do is the point.
func asPostgres(t *testing.T, script string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(context.WithoutCancel(t.Context()), "/bin/sh", append([]string{"-euc", script, "-"}, args...)...)
	cmd.SysProcAttr, cmd.Dir = cluster.AsPostgres(t), "/"
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Logf("the attacker is refused: %v: %s", err, out)
	}
}

// processBlockedOnFIFO names a process of root's that waits for somebody to write to a FIFO: nobody ever will.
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
