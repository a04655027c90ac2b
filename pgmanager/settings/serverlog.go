package settings

import (
	"encoding/csv"
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// LogCollector checks that the logging collector of the server can write.
type LogCollector struct {
	Host  *host.Host
	Files *Files

	disabled  atomic.Pointer[fsm.Condition] // why the server was started without its collector, or nil
	diskCheck sync.Mutex                    // held while the collector's disk is checked
}

// prepareStart creates the directory of the logging collector. A collector that cannot write keeps PostgreSQL from
// starting, so in that case prepareStart returns options that disable it.
func (l *LogCollector) prepareStart() []string {
	var disabled *fsm.Condition
	defer func() { l.disabled.Store(disabled) }()
	s := l.Files.Effective(Desired{}).Managed()
	if !pgformat.SameValue(s["logging_collector"], "on") {
		return nil
	}
	dir := s["log_directory"]
	// Only the default directory is created as root. Any other path comes from a parameter, which root must not trust.
	if err := l.Host.MakeConfiguredDir(pgformat.DefaultLogDirectory(filepath.Dir(l.Host.ServerLogFile)),
		0o750); err != nil {
		l.Host.Log.Warn("could not create the default directory of the logging collector", "error", err)
	}
	err := l.Host.MakeDir(dir, 0o750)
	if err == nil {
		err = l.Host.CheckWritable(dir)
	}
	if err == nil {
		return nil
	}
	disabled = new(fsm.LogCollectorDisabled.With(coded.File(l.Host.ServerLogFile), l.Host.Account.Name,
		readFailure(err)))
	l.Host.Log.Error("disabled logging_collector, because PostgreSQL cannot write to the log directory", "error", err)
	return []string{"-c", "logging_collector=off"}
}

const (
	logDiskLow  = 32 << 20 // bytes
	logDiskWait = 100 * time.Millisecond
)

// checkDisk returns a condition if the disk of the logging collector is full or hangs. A full disk loses lines, and a
// disk that hangs blocks every session that logs something.
func (l *LogCollector) checkDisk() fsm.Condition {
	s := l.Files.LastApplied()
	if !pgformat.SameValue(s["logging_collector"], "on") {
		return fsm.Condition{}
	}
	dir, found := s["log_directory"], make(chan fsm.Condition, 1)
	if !l.diskCheck.TryLock() { // The previous check has not ended.
		return fsm.LogDiskHangs.With()
	}
	go func() {
		var fs unix.Statfs_t
		err := l.Host.Account.Do(func() error { return unix.Statfs(dir, &fs) })
		// The lock is released before the result is sent. Otherwise, the next check could report a hanging disk.
		l.diskCheck.Unlock()
		if err == nil && int64(fs.Bavail)*fs.Frsize < logDiskLow {
			found <- fsm.LogDiskFull.With()
		}
		close(found)
	}()
	select {
	case condition := <-found:
		return condition
	case <-time.After(logDiskWait):
		return fsm.LogDiskHangs.With()
	}
}

// FindServerLog returns the file that a server logs to, and its format: stderr, csvlog or jsonlog. If no logging
// collector is running, the server writes to logFile. The path is untrusted, because PostgreSQL's account can choose
// it, so the caller must open the file as that account.
func FindServerLog(as osuser.Account, dataDir, logFile string) (path, format string) {
	// PostgreSQL removes this file at a start without a collector.
	b, err := as.ReadFile(filepath.Join(dataDir, "current_logfiles"), host.MaxSmallFileSize)
	line, _, _ := strings.Cut(string(b), "\n")
	format, path, _ = strings.Cut(line, " ")
	if err != nil || format != "stderr" && format != "csvlog" && format != "jsonlog" {
		return logFile, "stderr"
	}
	return host.ResolvePath(dataDir, path), format
}

// toStderrFormat converts the severity and the message of csvlog or jsonlog lines to the stderr format.
func toStderrFormat(format string, log []byte) []byte {
	var out strings.Builder
	for line := range strings.Lines(string(log)) {
		var severity, message, detail, hint string
		switch format {
		case "csvlog":
			r := csv.NewReader(strings.NewReader(line))
			r.LazyQuotes = true
			if f, err := r.Read(); err == nil && len(f) > 15 {
				severity, message, detail, hint = f[11], f[13], f[14], f[15]
			}
		case "jsonlog":
			var e struct {
				Severity string `json:"error_severity"`
				Message  string `json:"message"`
				Detail   string `json:"detail"`
				Hint     string `json:"hint"`
			}
			if json.Unmarshal([]byte(line), &e) == nil {
				severity, message, detail, hint = e.Severity, e.Message, e.Detail, e.Hint
			}
		default:
			return log
		}
		for _, part := range [][2]string{{severity, message}, {"DETAIL", detail}, {"HINT", hint}} {
			if part[1] != "" {
				fmt.Fprintf(&out, "%s:  %s\n", part[0], strings.ReplaceAll(strings.TrimSpace(part[1]), "\n", " "))
			}
		}
	}
	return []byte(out.String())
}
