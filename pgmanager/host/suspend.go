package host

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
)

// Suspend stops a postmaster and its children with SIGSTOP. Their sessions stay open, but answer no query. A repeated
// call also stops a child that was being forked during the first. Suspend accesses no disk.
func (h *Host) Suspend(postmaster int) error {
	if err := h.signalPostmaster(postmaster, syscall.SIGSTOP); err != nil {
		return err
	}
	return signalChildren(postmaster, syscall.SIGSTOP, spareNone)
}

// Resume continues the processes that Suspend has stopped. It accesses no disk.
func (h *Host) Resume(postmaster int) error {
	err := signalChildren(postmaster, syscall.SIGCONT, spareNone)
	return errors.Join(err, h.signalPostmaster(postmaster, syscall.SIGCONT))
}

// ResumeForShutdown continues a suspended server with a fast shutdown. Its children get SIGTERM before they continue,
// so that no session answers a query that has arrived meanwhile, and no walsender delays the shutdown. The checkpointer
// ignores that signal. The archiver is spared, because it would skip the last segment. No disk is accessed.
func (h *Host) ResumeForShutdown(postmaster int) error {
	if err := h.signalPostmaster(postmaster, syscall.SIGINT); err != nil {
		return err
	}
	if err := signalChildren(postmaster, syscall.SIGTERM, isArchiver); err != nil {
		return err
	}
	return h.Resume(postmaster)
}

// isArchiver reports whether a process is PostgreSQL's archiver. The session of a role with that name differs by the
// client's address in its title, which is host(port) or [local].
func isArchiver(pid int) bool {
	title := ReadProcessTitle(pid)
	return TitleHasKind(title, "archiver") && !strings.ContainsAny(title, "([")
}

func (h *Host) signalPostmaster(pid int, signal syscall.Signal) error {
	if pid <= 0 || !h.Account.OwnsProcess(pid) {
		return fmt.Errorf("process %d is not a running postmaster", pid)
	}
	return syscall.Kill(pid, signal)
}

// signalChildren sends a signal to the children of a suspended process. That process reaps no child, so no other
// process can get one of their PIDs.
func signalChildren(parent int, signal syscall.Signal, isSpared func(pid int) bool) error {
	children, err := ListChildren(parent)
	for _, child := range children {
		if isSpared(child.PID) {
			continue
		}
		if killErr := syscall.Kill(child.PID, signal); !errors.Is(killErr, syscall.ESRCH) {
			err = errors.Join(err, killErr)
		}
	}
	return err
}
