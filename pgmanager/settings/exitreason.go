package settings

import (
	"bytes"
	"strings"

	"matriarch/pgmanager/host"
)

const tailSize = 16 << 10 // bytes at the end of the server log that are searched

// ExitReason returns, for display, the server log's reason for an unexpected exit: a killed process or a PANIC. If
// refused is set, because the postmaster exited with an error code, the last FATAL message counts too. The result is
// empty if the log gives no reason, is not in English, or goes to syslog.
func (s *Startup) ExitReason(refused bool) string {
	words, fatal := s.readExitReason()
	if words == "" && refused {
		return host.OmitQuoted(fatal) + s.describeNewSettings()
	}
	return words
}

func (s *Startup) readExitReason() (words, fatal string) {
	path, format := FindServerLog(s.host.Account, s.host.DataDir, s.host.ServerLogFile)
	b, err := s.host.Account.Tail(path, 0, tailSize)
	if err != nil {
		return "", ""
	}
	return parseExitReason(toStderrFormat(format, b))
}

// describeNewSettings names the settings that were waiting for this start, because PostgreSQL's message seldom does.
func (s *Startup) describeNewSettings() string {
	waited := s.lastPending.Load()
	if waited == nil || len(*waited) == 0 {
		return ""
	}
	return "; this start was the first with what is set for " + strings.Join(*waited, ", ")
}

// parseExitReason searches the log of the last run. A server that fails before it listens logs no start message.
func parseExitReason(log []byte) (words, fatal string) {
	for b := range bytes.Lines(log) {
		line := strings.TrimSpace(string(b))
		_, said, logged := strings.Cut(line, "LOG:  ")
		_, gaveUp, ended := strings.Cut(line, "FATAL:  ")
		switch {
		case strings.Contains(line, "LOG:  starting PostgreSQL"):
			words, fatal = "", ""
		case logged && strings.Contains(said, " was terminated by signal "):
			words = said
			if strings.Contains(said, "signal 9") {
				words += " (perhaps by the OOM killer: see 'dmesg' or 'journalctl -k')"
			}
		case strings.Contains(line, "PANIC:  "):
			_, words, _ = strings.Cut(line, "PANIC:  ")
		case ended && !isSessionFatal(gaveUp):
			fatal = gaveUp
		}
	}
	return words, fatal
}

// isSessionFatal reports whether a FATAL message ended only a session, not the server.
func isSessionFatal(said string) bool {
	for _, s := range []string{"the database system is ", "terminating ", "no pg_hba.conf entry", "password authentication failed", "sorry, too many clients"} {
		if strings.HasPrefix(said, s) {
			return true
		}
	}
	return false
}
