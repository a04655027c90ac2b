package osuser

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
)

// OfProcess returns the UID, GID and groups of a running process. It leaves Name and Home empty.
func OfProcess(pid int) (Account, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return Account{}, err
	}
	ids := map[string][]uint32{}
	for line := range bytes.Lines(b) {
		key, rest, _ := bytes.Cut(line, []byte(":"))
		switch string(key) {
		case "Uid", "Gid", "Groups":
			for word := range bytes.FieldsSeq(rest) {
				id, err := strconv.ParseUint(string(word), 10, 32)
				if err != nil {
					return Account{}, fmt.Errorf("could not read the OS account of process %d: %w", pid, err)
				}
				ids[string(key)] = append(ids[string(key)], uint32(id))
			}
		}
	}
	uid, gid := ids["Uid"], ids["Gid"]
	if len(uid) != 4 || len(gid) != 4 || uid[0] != uid[1] {
		return Account{}, fmt.Errorf("could not determine the OS account of process %d: "+
			"its real and effective uids differ or are missing", pid)
	}
	return Account{UID: uid[0], GID: gid[0], Groups: ids["Groups"]}, nil
}

// OwnsProcess reports whether a process exists and runs as the account. A PID from a file such as postmaster.pid needs
// this check, because the account can write any PID into the file.
func (a Account) OwnsProcess(pid int) bool {
	st, err := os.Stat(fmt.Sprintf("/proc/%d", pid))
	if err != nil {
		return false
	}
	if Owner(st) == a.UID {
		return true
	}
	of, err := OfProcess(pid) // /proc shows a non-dumpable process as owned by root.
	return err == nil && of.UID == a.UID
}
