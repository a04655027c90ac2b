package settings

import (
	"bytes"
	"regexp"
	"strings"

	"matriarch/pgmanager/host"
)

const tailSize = 16 << 10 // bytes at the end of the server log that are searched

// ExitReason searches the server log for the reason of an unexpected exit, and returns it for display. It recognizes a
// killed process and a PANIC. If the server exited with an error before it answered a query, ExitReason falls back to
// the last FATAL message. Later, such a message may be any client's. It finds nothing if the log is not in English or
// goes to syslog.
func (s *Startup) ExitReason(exitedWithError bool) string {
	hasFailedToStart := exitedWithError && s.startUnconfirmed.Load()
	crash, fatal := s.readExitReason()
	if crash == "" && hasFailedToStart {
		return host.OmitQuoted(fatal) + s.describeNewSettings()
	}
	return crash
}

func (s *Startup) readExitReason() (crash, fatal string) {
	path, format := FindServerLog(s.Host.Account, s.Host.DataDir, s.Host.ServerLogFile)
	b, err := s.Host.Account.Tail(path, 0, tailSize)
	if err != nil {
		return "", ""
	}
	return parseExitReason(toStderrFormat(format, b))
}

// describeNewSettings returns a message suffix that names the settings which changed with this start. PostgreSQL's own
// error message seldom names the setting.
func (s *Startup) describeNewSettings() string {
	waited := s.lastPending.Load()
	if waited == nil || len(*waited) == 0 {
		return ""
	}
	return "; this was the first start with new values for " + strings.Join(*waited, ", ")
}

// parseExitReason returns the message of a crash and the last FATAL message since the most recent "starting PostgreSQL"
// line. A server that fails very early does not log that line.
func parseExitReason(log []byte) (crash, fatal string) {
	for b := range bytes.Lines(log) {
		line := strings.TrimSpace(string(b))
		_, message, logged := strings.Cut(line, "LOG:  ")
		_, fatalText, ended := strings.Cut(line, "FATAL:  ")
		switch {
		case strings.Contains(line, "LOG:  starting PostgreSQL"):
			crash, fatal = "", ""
		case logged && crash == "" && killedProcess.MatchString(message): // A PANIC is followed by such a message.
			crash = message
			if strings.Contains(message, "signal 9") {
				crash += " (perhaps by the OOM killer: see 'dmesg' or 'journalctl -k')"
			}
		case strings.Contains(line, "PANIC:  "):
			_, crash, _ = strings.Cut(line, "PANIC:  ")
		case ended && !sessionFatal.MatchString(fatalText):
			fatal = fatalText
		}
	}
	return crash, fatal
}

// killedProcess matches the postmaster's message about a child, but not the message about an archive command.
var killedProcess = regexp.MustCompile(`^[^:]+ \(PID \d+\) was terminated by signal `)

// sessionFatal matches the FATAL messages that end only a session, not the server.
var sessionFatal = regexp.MustCompile(`^(the database system is |terminating |no pg_hba\.conf entry|` +
	`password authentication failed|sorry, too many clients)`)
