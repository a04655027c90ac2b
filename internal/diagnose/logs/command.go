package logs

import (
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	"matriarch/internal/util/osuser"
	"matriarch/internal/util/tty"
)

// OpenCommandLog returns the logger for the audit lines of a command that works without the agent. It writes to syslog,
// which outlives the node, and to the agent's log file if stateDir has one. It ignores all errors, because a broken log
// must not prevent a recovery.
func OpenCommandLog(syslogSocket, stateDir string) (log *slog.Logger, closeLog func()) {
	options := &slog.HandlerOptions{ReplaceAttr: lowercaseLevel}
	toSyslog := slog.NewJSONHandler(tty.Escaping(syslogWriter(syslogSocket)), options)
	err := osuser.WithOwnRights(func() error {
		_, err := os.Stat(filepath.Join(stateDir, agentFileName))
		return err
	})
	if stateDir == "" || err != nil {
		return slog.New(toSyslog), func() {}
	}
	file := NewWriter(stateDir)
	return slog.New(slog.NewMultiHandler(toSyslog, slog.NewTextHandler(file, options))), file.Close
}

// syslogWriter sends each entry to the syslog socket at this path. Unlike log/syslog, it gives up if the daemon hangs.
type syslogWriter string

func (path syslogWriter) Write(entry []byte) (int, error) {
	const authNotice = 4<<3 | 5 // the facility and the severity
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: string(path), Net: "unixgram"})
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	_ = conn.SetWriteDeadline(time.Now().Add(closeTimeout))
	_, err = fmt.Fprintf(conn, "<%d>matriarch[%d]: %s", authNotice, os.Getpid(), entry)
	return len(entry), err
}
