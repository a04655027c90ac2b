package account

import (
	"errors"
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// resolverDirs lists the directories in which /etc/hosts and /etc/resolv.conf, or the targets of these links, can be.
var resolverDirs = []string{"/etc", "/run/systemd/resolve", "/run/resolvconf", "/run/NetworkManager"}

// Become permanently turns a root process into a process of the account, which cannot be traced and dumps no core. A
// process without root cannot change its account. If the kernel has Landlock, that process instead loses access to all
// files except the resolver's.
func (a Account) Become() error {
	// This fails with cgo, which the released executable does not use.
	_, _, errno := syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0, 0)
	var err error
	if os.Geteuid() == 0 {
		err = errors.Join(syscall.Setgroups(nil), syscall.Setgid(int(a.GID)), syscall.Setuid(int(a.UID)))
	} else if errno == 0 {
		err = restrictAllThreads(AllowedDirs{Read: resolverDirs})
	}
	if err := errors.Join(err, unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0)); err != nil {
		return fmt.Errorf("could not drop privileges: %w", err)
	}
	return nil
}

func restrictAllThreads(allowed AllowedDirs) error {
	rules, err := allowed.createRuleset()
	if rules == noRuleset {
		return err
	}
	defer unix.Close(rules)
	if _, _, errno := syscall.AllThreadsSyscall(unix.SYS_LANDLOCK_RESTRICT_SELF, uintptr(rules), 0, 0); errno != 0 {
		return errno
	}
	return nil
}
