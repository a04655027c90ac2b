package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	dataMB, stateMB = 1600, 500
	mountLimit      = 10 * time.Second
	// These constants are from linux/fs.h and fs/ext4/ext4.h. Package x/sys does not define them.
	fiFreeze, fiThaw, extShutdown = 0xC0045877, 0xC0045878, 0x8004587D
	withoutFlush                  = 2 // unsynced data is lost, as in a power failure
)

// disk is a file system of one host. It is an ext4 image in a file, so that it can hang, fail, fill up and lose
// unsynced data.
type disk struct {
	mu         sync.Mutex
	image, dir string
}

func newDisk(image, dir string, mb int) (*disk, error) {
	d := &disk{image: image, dir: dir}
	const script = "mkdir -p %[2]s && truncate -s %[3]dM %[1]s && " +
		"mkfs.ext4 -q -m 0 -J size=8 -E lazy_itable_init=1,lazy_journal_init=1 %[1]s"
	err := sh(fmt.Sprintf(script, image, dir, mb))
	if err == nil {
		err = d.mount()
	}
	if err != nil {
		return nil, fmt.Errorf("disk %s: %w", dir, err)
	}
	return d, sh("chmod 755 " + dir)
}

func (d *disk) mount() error { return sh(fmt.Sprintf("mount -o loop,noatime %s %s", d.image, d.dir)) }

func (d *disk) ioctl(request uintptr, arg *uint32) error {
	f, err := os.Open(d.dir)
	if err != nil {
		return fmt.Errorf("open %s: %w", d.dir, err)
	}
	defer f.Close()
	//nolint:gosec // an ioctl takes a pointer
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), request, uintptr(unsafe.Pointer(arg))); errno != 0 {
		return fmt.Errorf("ioctl %x on %s: %w", request, d.dir, errno)
	}
	return nil
}

// hang blocks all writes and syncs without losing data. It returns a function that unblocks them.
func (d *disk) hang() (func() error, error) {
	if err := d.ioctl(fiFreeze, new(uint32)); err != nil {
		return nil, err
	}
	return func() error { return d.ioctl(fiThaw, new(uint32)) }, nil
}

// fail makes all further I/O fail. Unsynced data is lost.
func (d *disk) fail() error {
	how := uint32(withoutFlush)
	return d.ioctl(extShutdown, &how)
}

// remount mounts a failed disk again, with the data that was synced. The caller must first stop the processes that use
// it.
func (d *disk) remount() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for deadline := time.Now().Add(mountLimit); ; {
		err := syscall.Unmount(d.dir, 0)
		if err == nil {
			break
		}
		if time.Now().After(deadline) { // an operator command may still be reading from the disk
			return fmt.Errorf("unmount %s: %w", d.dir, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
	for deadline := time.Now().Add(mountLimit); ; {
		err := d.mount()
		if err == nil || time.Now().After(deadline) {
			return err
		}
		time.Sleep(50 * time.Millisecond) // the kernel releases a loop device with a delay
	}
}

// sync flushes the file system, so that earlier changes survive a power cut.
func (d *disk) sync() error {
	f, err := os.Open(d.dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return unix.Syncfs(int(f.Fd()))
}

// fill allocates all free space to the named file, and returns a function that frees it. The function is nil if the
// disk is already full.
func (d *disk) fill(name string) (func() error, error) {
	file := filepath.Join(d.dir, name)
	out, err := os.Create(file)
	if err != nil {
		if errors.Is(err, syscall.ENOSPC) {
			return nil, nil
		}
		return nil, err
	}
	defer out.Close()
	for size := int64(64 << 20); size >= 4096; {
		at, err := out.Seek(0, 2)
		if err != nil {
			return nil, err
		}
		switch err := syscall.Fallocate(int(out.Fd()), 0, at, size); {
		case errors.Is(err, syscall.EINTR):
		case err != nil:
			size /= 2
		}
	}
	return func() error { return errors.Join(os.Remove(file), d.sync()) }, nil
}
