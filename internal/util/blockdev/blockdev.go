// Package blockdev reads the kernel's counters of block devices, which distinguish a slow disk from a hung one.
package blockdev

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Device is the device number of a file system. The zero value has no counters.
type Device uint64

// Find returns the device of the file system that holds path, or 0. It blocks if that file system hangs.
func Find(path string) Device {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return 0
	}
	return Device(st.Dev)
}

// CountWrites returns the number of writes and cache flushes that the device has completed. It never waits for the
// device. The result is always 0 for a file system without a block device of its own, such as NFS, ZFS or Btrfs.
func (d Device) CountWrites() uint64 {
	stat, _ := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(uint64(d)), unix.Minor(uint64(d))))
	return sumWrites(string(stat))
}

// These are the positions of two counters, according to the kernel's Documentation/block/stat.rst. The second exists
// from Linux 5.5 on.
const (
	writesField  = 4
	flushesField = 15
)

func sumWrites(stat string) (sum uint64) {
	for i, field := range strings.Fields(stat) {
		if i == writesField || i == flushesField {
			count, _ := strconv.ParseUint(field, 10, 64)
			sum += count
		}
	}
	return sum
}
