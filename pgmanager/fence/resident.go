package fence

import (
	"bufio"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// ReleaseStartupPages reduces the resident memory of this process by dropping the executable's read-only pages, many of
// which only initialization has used. The kernel reads a page from the file again when it is needed. The result is the
// size of the affected mappings in bytes. A failure is harmless.
func ReleaseStartupPages() (bytes uint64, err error) {
	exe, err := os.Readlink("/proc/self/exe")
	if err != nil {
		return 0, fmt.Errorf("could not find the path of the matriarch executable: %w", err)
	}
	f, err := os.Open("/proc/self/maps")
	if err != nil {
		return 0, fmt.Errorf("could not read the memory mappings of this process: %w", err)
	}
	defer func() { _ = f.Close() }()
	for sc := bufio.NewScanner(f); sc.Scan(); {
		var from, to uint64
		var perms string
		if !strings.HasSuffix(sc.Text(), exe) {
			continue
		}
		if _, err := fmt.Sscanf(sc.Text(), "%x-%x %s", &from, &to, &perms); err != nil || strings.Contains(perms, "w") {
			continue
		}
		_, _, errno := unix.Syscall(unix.SYS_MADVISE, uintptr(from), uintptr(to-from), unix.MADV_DONTNEED)
		if errno != 0 {
			return bytes, fmt.Errorf("could not release memory used during startup: %w", errno)
		}
		bytes += to - from
	}
	return bytes, nil
}
