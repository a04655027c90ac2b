package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

//go:embed volume.py
var volumeScript string

const (
	megabyte = 1 << 20
	// maxRequestKB is the size of the largest request in the queue of a limited volume.
	maxRequestKB = 256
)

// volumeLimits describe a slow volume, which serves one request at a time. Reads and writes share the limits.
type volumeLimits struct {
	bytesPerSecond int
	seekDelay      time.Duration // seekDelay applies to each request that does not continue the previous one.
	flushDelay     time.Duration
	queueLength    int
}

func (d *disk) limitsFile() string { return d.image + ".limits" }

// makeLimitable mounts the disk again, with volume.py between its loop device and its image. Unlike the throttle of a
// cgroup, that program can also delay flushes, and ends with the sandbox.
func (d *disk) makeLimitable(ctx context.Context) error {
	device := d.image + ".fuse"
	if err := sh(fmt.Sprintf("umount %s && touch %s", d.dir, device)); err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "/usr/bin/python3", "-c", volumeScript, d.image, device, d.limitsFile())
	cmd.Stderr = os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("could not serve %s through /dev/fuse: %w", d.image, err)
	}
	return sh(fmt.Sprintf("mount -o loop,noatime,noinit_itable %s %s", device, d.dir))
}

// limit flushes the disk and then slows it down. The returned function removes the limits, and is never nil. The caller
// must call it even after an error, because the settings of a loop device's queue outlast the sandbox.
func (d *disk) limit(l volumeLimits) (func() error, error) {
	undo := "rm -f " + d.limitsFile()
	remove := func() error { return sh(undo) }
	var st unix.Stat_t
	if err := errors.Join(d.sync(), unix.Stat(d.dir, &st)); err != nil {
		return remove, err
	}
	for name, value := range map[string]int{"nr_requests": l.queueLength, "max_sectors_kb": maxRequestKB} {
		file := fmt.Sprintf("/sys/dev/block/%d:%d/queue/%s", unix.Major(st.Dev), unix.Minor(st.Dev), name)
		previous, err := os.ReadFile(file)
		if err != nil {
			return remove, err
		}
		undo += fmt.Sprintf("\nprintf '%s' >%s", previous, file)
		if err := sh(fmt.Sprintf("echo %d >%s", value, file)); err != nil {
			return remove, err
		}
	}
	return remove, sh(fmt.Sprintf("echo %g %g %g >%[4]s.new && mv %[4]s.new %[4]s",
		1/float64(l.bytesPerSecond), l.seekDelay.Seconds(), l.flushDelay.Seconds(), d.limitsFile()))
}

// checkLimits writes and syncs a file, and returns how long that took. It fails if the limits require a longer time.
func (d *disk) checkLimits(l volumeLimits) (time.Duration, error) {
	const size = 2 * megabyte
	file, err := os.Create(filepath.Join(d.dir, "probe"))
	if err != nil {
		return 0, err
	}
	defer file.Close()
	began := time.Now()
	_, err = file.Write(make([]byte, size))
	if err := errors.Join(err, file.Sync()); err != nil {
		return 0, err
	}
	took := time.Since(began)
	least := size*time.Second/time.Duration(l.bytesPerSecond) + l.seekDelay + l.flushDelay
	if took < least*3/4 { // The volume allows a short burst.
		return took, fmt.Errorf("the limits of %s have no effect: a write took %s instead of %s", d.dir, took, least)
	}
	return took, nil
}

// evictLargeFiles removes the disk's large files from the page cache, as if they did not fit into memory.
func (d *disk) evictLargeFiles() error {
	return sh("find " + d.dir + ` -type f -size +20M -exec dd if={} iflag=nocache count=0 status=none \;`)
}
