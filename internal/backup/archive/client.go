package archive

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/util/poll"
)

// These are the operations that PostgreSQL's archive_command and restore_command request from the agent.
const (
	opPush    = "push"
	opGet     = "get"
	opRestore = "restore" // fetches WAL for a point-in-time restore

	opClone = "clone" // fetches WAL for a clone from a backup
)

// request is the line of JSON that PostgreSQL's archive_command or restore_command sends to the agent.
type request struct {
	Operation string `json:"do"`
	Name      string `json:"name"`              // the name of the WAL file
	Path      string `json:"path,omitempty"`    // the destination, absolute or relative to the data directory
	Restart   string `json:"restart,omitempty"` // %r: the file that holds the last restartpoint
}

type response struct {
	Code int    `json:"code"`
	Text string `json:"text,omitempty"`
}

// These are the exit codes of the archive_command and the restore_command. For PostgreSQL, 1 to 125 means a failure to
// retry, or a missing file. After a higher code PostgreSQL's archiver process exits and is restarted within 10 seconds,
// and a server that is stopping does not wait for that process. A higher code of the restore_command ends the server.
const (
	exitFailure = 1
	exitAbort   = 130
)

// dialTimeout is how long the client waits for an agent that may be starting.
const dialTimeout = time.Second

// CallAgent implements PostgreSQL's archive_command and restore_command. It sends the request in args to the agent's
// Unix socket, and returns the exit code and a message for PostgreSQL. The working directory must be the data
// directory. The call is aborted once the server begins to shut down.
func CallAgent(ctx context.Context, socket string, args []string) (code int, text string) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r, err := parseRequest(args)
	if err != nil {
		return exitFailure, err.Error()
	}
	stops := make(chan error, 1)
	go func() { stops <- waitForShutdown(ctx) }()
	got := make(chan response, 1)
	go func() { got <- sendRequest(ctx, socket, r) }()
	select {
	case a := <-got:
		return a.Code, a.Text
	case err := <-stops:
		if err != nil {
			a := <-got // The shutdown cannot be watched, so only the answer ends the call.
			return a.Code, a.Text
		}
		return exitAbort, "PostgreSQL is stopping: " + r.Name + " will be retried after the next start"
	}
}

func parseRequest(args []string) (request, error) {
	switch {
	case len(args) == 2 && args[0] == opPush:
		return request{Operation: opPush, Name: args[1]}, nil
	case len(args) == 3 && (args[0] == opRestore || args[0] == opClone):
		path, err := filepath.Abs(args[2])
		return request{Operation: args[0], Name: args[1], Path: path}, err
	case len(args) >= 3 && len(args) <= 4 && args[0] == opGet:
		return request{Operation: opGet, Name: args[1], Path: args[2], Restart: strings.Join(args[3:], "")}, nil
	}
	return request{}, errors.New("invalid arguments: expected \"push %f\" (archive_command) or \"get %f %p %r\" " +
		"(restore_command)")
}

func sendRequest(ctx context.Context, socket string, r request) response {
	unanswered := exitAbort // A restore or a clone would take an ordinary failure for the end of the WAL.
	if r.Operation == opGet {
		unanswered = exitFailure // A standby asks again.
	}
	var d net.Dialer
	c, err := d.DialContext(ctx, "unix", socket)
	for begin := time.Now(); err != nil && time.Since(begin) <= dialTimeout; {
		if !poll.Sleep(ctx, dialTimeout/10) {
			return response{Code: unanswered}
		}
		c, err = d.DialContext(ctx, "unix", socket)
	}
	if err != nil {
		return response{unanswered, fmt.Sprintf("could not connect to the Matriarch agent (%v): "+
			"PostgreSQL will retry; check 'systemctl status matriarch'", err)}
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	var a response
	err = json.NewEncoder(c).Encode(r)
	if err == nil {
		err = json.NewDecoder(c).Decode(&a)
	}
	if err != nil {
		return response{unanswered, "lost the connection to the Matriarch agent: PostgreSQL will retry"}
	}
	return a
}

// pidFile is the file in which a server records that it is stopping.
const pidFile = "postmaster.pid"

// waitForShutdown watches postmaster.pid in the working directory, and returns nil once the server begins to shut down.
// It returns an error if the file cannot be watched, as when pg_rewind runs the restore_command without a server.
func waitForShutdown(ctx context.Context) error {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), "inotify")
	defer f.Close()
	defer context.AfterFunc(ctx, func() { _ = f.Close() })()
	if _, err := unix.InotifyAddWatch(fd, pidFile, unix.IN_MODIFY|unix.IN_DELETE_SELF); err != nil {
		return err
	}
	event := make([]byte, 4096)
	for {
		if b, err := os.ReadFile(pidFile); err != nil || strings.Contains(string(b), "stopping") {
			return nil
		}
		if _, err := f.Read(event); err != nil {
			return err
		}
	}
}
