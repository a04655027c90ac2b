package settings

import (
	"bytes"
	"strings"

	"matriarch/pgmanager/host"
)

const tailSize = 16 << 10 // bytes of the log that are looked through

// ExitReason is what the server's log says of why it ended by itself: that a process of it was killed, as the kernel does when memory is
// short, or that it gave up; refused: its last FATAL, of one that ended with an exit code of its own. It is for people to read. Empty where the log
// says nothing, in a language other than English, or is syslog's.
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

// describeNewSettings names the settings that had waited for the start: PostgreSQL's words seldom do.
func (s *Startup) describeNewSettings() string {
	waited := s.lastPending.Load()
	if waited == nil || len(*waited) == 0 {
		return ""
	}
	return "; this start was the first with what is set for " + strings.Join(*waited, ", ")
}

// parseExitReason reads the log of the last run. A server that gives up before it listens does not begin its own.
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

// isSessionFatal tells the FATALs of sessions that meet a server on its way up or down.
func isSessionFatal(said string) bool {
	for _, s := range []string{"the database system is ", "terminating ", "no pg_hba.conf entry", "password authentication failed", "sorry, too many clients"} {
		if strings.HasPrefix(said, s) {
			return true
		}
	}
	return false
}
