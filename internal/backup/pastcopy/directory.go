package pastcopy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
)

const (
	// dirName is the name of the directory that holds the copy.
	dirName = "matriarch-past"
	// recordName names a file in the state directory. It holds the path of the copy, and is locked while that is in
	// use.
	recordName = "past-copy"
)

// lockRecord opens and locks the record. The lock lasts until all processes have closed the file.
func lockRecord(stateDir string, flags int) (*os.File, error) {
	record, err := os.OpenFile(filepath.Join(stateDir, recordName), os.O_RDWR|flags, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(record.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(message.Errorf("another copy is open on this host, or is still being deleted:"+
			"\nHINT: end the other 'matriarch backup open', or use another node"), record.Close())
	}
	return record, nil
}

// startRemover starts a process that deletes the recorded directory, if any. It does so when this process calls remove,
// or dies.
func startRemover(ctx context.Context, record *os.File) (remove func() error, err error) {
	const script = `read -r _; dir=$(cat "$0") && case $dir in /*/` + dirName + ` | /` + dirName +
		`) rm -rf -- "$dir" || { sleep 5; rm -rf -- "$dir"; } ;; esac && : >"$0"` // A dying server may add a file.
	cmd := exec.CommandContext(context.WithoutCancel(ctx), "/bin/sh", "-c", script, record.Name())
	cmd.Dir, cmd.ExtraFiles, cmd.SysProcAttr = "/", []*os.File{record}, &syscall.SysProcAttr{Setsid: true}
	var alive io.Closer
	alive, err = cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	return func() error {
		if err := errors.Join(alive.Close(), cmd.Wait()); err != nil {
			return fmt.Errorf("could not delete the copy whose path is in %s: %w", record.Name(), err)
		}
		return nil
	}, err
}

// RemoveAbandoned deletes a copy that a crash of the host has left behind. It does not wait for the deletion. The agent
// may not enter the directories of PostgreSQL's account, so that account empties them first.
func RemoveAbandoned(ctx context.Context, stateDir string, account osuser.Account, onError func(error)) {
	record, err := lockRecord(stateDir, 0)
	if err != nil { // There has been no copy, or it is in use.
		return
	}
	defer record.Close()
	dir, _ := io.ReadAll(record)
	if filepath.Base(string(dir)) != dirName {
		return
	}
	if _, err := os.Lstat(string(dir)); err != nil { // The record stays for the next start, or the next copy.
		onError(message.Errorf("%w:\nHINT: mount its disk and restart the agent; if the copy is gone, delete %s",
			err, record.Name()))
		return
	}
	empty := exec.CommandContext(ctx, "rm", "-rf", "--", string(dir)) //nolint:gosec // our record
	empty.Dir, empty.Env, empty.SysProcAttr = "/", account.Environment(), account.ProcessAttributes()
	remove, err := startRemover(ctx, record)
	if err := errors.Join(err, empty.Start()); err != nil {
		onError(err)
		return
	}
	go func() {
		_ = empty.Wait() // It cannot delete root's directories.
		if err := remove(); err != nil {
			onError(err)
		}
	}()
}

// agentReadOnlyDirs lists what ProtectHome and ProtectSystem in the agent's systemd unit make read-only.
var agentReadOnlyDirs = []string{"/home/", "/root/", "/run/user/", "/usr/", "/boot/", "/efi/", "/etc/"}

// checkAgentCanDelete returns an error if the agent could not delete a copy in parent after a crash of the host. The
// agent's own state directory shows where the operator has lifted that restriction.
func checkAgentCanDelete(stateDir, parent string) error {
	parent, parentErr := filepath.EvalSymlinks(parent)
	stateDir, stateErr := filepath.EvalSymlinks(stateDir)
	if err := errors.Join(parentErr, stateErr); err != nil {
		return fmt.Errorf("could not create a directory for the copy: %w", err)
	}
	for _, dir := range agentReadOnlyDirs {
		if strings.HasPrefix(parent+"/", dir) && !strings.HasPrefix(stateDir+"/", dir) {
			return message.Errorf("cannot put the copy below %s:"+
				"\nDETAIL: the agent may not write there, so it could not delete the copy after a crash of the host:"+
				diskHint, filepath.Clean(dir))
		}
	}
	return nil
}

// createDirectory creates an empty directory for the copy in parent. It exists until remove is called, or this process
// dies.
func createDirectory(ctx context.Context, stateDir, parent string) (dir string, remove func() error, err error) {
	if err := checkAgentCanDelete(stateDir, parent); err != nil {
		return "", nil, err
	}
	record, err := lockRecord(stateDir, os.O_CREATE)
	if err != nil {
		return "", nil, err
	}
	defer record.Close()
	remove, err = startRemover(ctx, record)
	if err == nil { // An abandoned copy goes first.
		err = remove()
	}
	dir = filepath.Join(parent, dirName)
	if err == nil {
		err = osuser.CheckOnlyRootCanChangeOnceCreated(dir)
	}
	if err == nil {
		remove, err = startRemover(ctx, record)
	}
	if err != nil {
		return "", nil, err
	}
	// Only a directory that this call has created may be recorded for deletion.
	err = os.Mkdir(dir, 0o700)
	if err == nil {
		_, err = record.WriteAt([]byte(dir), 0)
		err = errors.Join(err, record.Sync(), os.Chmod(dir, 0o755)) //nolint:gosec // postgres must enter it.
	}
	if errors.Is(err, os.ErrExist) {
		err = message.Errorf("%w:\nHINT: delete it, unless another node's 'matriarch backup open' is using it", err)
	}
	if err != nil {
		return "", nil, errors.Join(fmt.Errorf("could not create a directory for the copy: %w", err), remove())
	}
	return dir, remove, nil
}
