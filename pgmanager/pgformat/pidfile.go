package pgformat

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// PidFile is the content of postmaster.pid. While PostgreSQL starts, the later lines are missing.
type PidFile struct {
	PID       int
	DataDir   string
	Started   time.Time // whole seconds
	Port      int       // 0 until known
	SocketDir string
	Status    string // starting, stopping, ready, standby
}

// ParsePidFile reads postmaster.pid.
func ParsePidFile(content []byte) (PidFile, error) {
	l := strings.Split(string(content), "\n")
	at := func(i int) string {
		if i < len(l) {
			return strings.TrimSpace(l[i])
		}
		return ""
	}
	var p PidFile
	pid, err := strconv.ParseInt(at(0), 10, 32)
	if err != nil || pid == 0 {
		return PidFile{}, fmt.Errorf("could not parse postmaster.pid: first line %q is not a process id", at(0))
	}
	if pid < 0 { // A single-user server writes its PID negated.
		pid = -pid
	}
	p.PID = int(pid)
	p.DataDir = at(1)
	p.SocketDir = at(4)
	p.Status = at(7)
	if s := at(2); s != "" {
		sec, err := strconv.ParseInt(s, 10, 64)
		if err != nil {
			return PidFile{}, fmt.Errorf("could not parse postmaster.pid: start time %q is not a number", s)
		}
		p.Started = time.Unix(sec, 0).UTC()
	}
	if s := at(3); s != "" {
		p.Port, err = strconv.Atoi(s)
		if err != nil {
			return PidFile{}, fmt.Errorf("could not parse postmaster.pid: port %q is not a number", s)
		}
	}
	return p, nil
}
