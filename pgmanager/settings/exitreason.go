package settings

import (
	"bytes"
	"regexp"
	"strings"
)

const tailSize = 16 << 10 // bytes at the end of the server log that are searched

// ExitReason searches the server log for the reason of an unexpected exit, and returns it for display. It recognizes a
// killed process and a PANIC. If the server exited with an error before it answered a query, ExitReason falls back to
// the last FATAL message. Later, such a message may be any client's. It finds nothing if the log is not in English or
// goes to syslog.
func (s *Startup) ExitReason(exitedWithError bool) string {
	hasFailedToStart := exitedWithError && s.startUnconfirmed.Load()
	crash, fatal := s.readExitReason()
	if crash.text == "" && hasFailedToStart {
		fatal.text = s.Host.OmitQuoted(fatal.text)
		return s.formatMessage(fatal) + s.describeNewSettings()
	}
	return s.formatMessage(crash)
}

// logMessage is a message in the server log, with the lines that explain it.
type logMessage struct {
	cause              string // an earlier message about the same failure, such as that of a bind
	text, detail, hint string
}

// formatMessage puts a message on one line, without the values in its cause and its detail. A hint quotes no values.
func (s *Startup) formatMessage(m logMessage) string {
	line := m.text
	if m.cause != "" {
		line = s.Host.OmitQuoted(m.cause) + "; " + line
	}
	if m.detail != "" {
		line += "; DETAIL: " + s.Host.OmitQuoted(m.detail)
	}
	if m.hint != "" {
		line += "; HINT: " + m.hint
	}
	return line
}

func (s *Startup) readExitReason() (crash, fatal logMessage) {
	path, format := FindServerLog(s.Host.Account, s.Host.DataDir, s.Host.ServerLogFile)
	b, err := s.Host.Account.Tail(path, 0, tailSize)
	if err != nil {
		return crash, fatal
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
func parseExitReason(log []byte) (crash, fatal logMessage) {
	var complaint logMessage   // the previous message, if it describes a failure
	current := new(logMessage) // the message to which a following DETAIL or HINT belongs
	for line := range bytes.Lines(log) {
		parts := logLine.FindStringSubmatch(strings.TrimSpace(string(line)))
		if parts == nil {
			continue
		}
		switch severity, text := parts[1], parts[2]; {
		case severity == "DETAIL":
			if !quotesCommand.MatchString(text) {
				current.detail = text
			}
		case severity == "HINT":
			current.hint = text
		case severity == "CONTEXT":
		case severity == "LOG" && strings.HasPrefix(text, "starting PostgreSQL"):
			crash, fatal, complaint = logMessage{}, logMessage{}, logMessage{}
		case severity == "LOG" && crash.text == "" && killedProcess.MatchString(text): // It also follows a PANIC.
			if strings.Contains(text, "signal 9") {
				text += " (perhaps by the OOM killer: see 'dmesg' or 'journalctl -k')"
			}
			crash, current = logMessage{text: text}, new(logMessage)
		case severity == "PANIC":
			crash, current = logMessage{text: text}, &crash
		case severity == "FATAL" && !sessionFatal.MatchString(text):
			fatal = logMessage{cause: complaint.text, text: text, detail: complaint.detail, hint: complaint.hint}
			complaint, current = logMessage{}, &fatal
		case severity == "LOG" && startupComplaint.MatchString(text):
			complaint, current = logMessage{text: text}, &complaint
		case severity == "WARNING":
			current = new(logMessage)
		default:
			complaint, current = logMessage{}, new(logMessage)
		}
	}
	return crash, fatal
}

var (
	logLine = regexp.MustCompile(`\b(LOG|WARNING|ERROR|FATAL|PANIC|DETAIL|HINT|CONTEXT):  (.*)`)
	// startupComplaint matches the messages that give the reason of a following, more general FATAL.
	startupComplaint = regexp.MustCompile(
		`^(could not (bind|open|load|translate) |invalid |unrecognized |syntax error )`)
	// quotesCommand matches the details that repeat a statement or a shell command without quotes.
	quotesCommand = regexp.MustCompile(`(command was|was running): `)
)

// killedProcess matches the postmaster's message about a child, but not the message about an archive command.
var killedProcess = regexp.MustCompile(`^[^:]+ \(PID \d+\) was terminated by signal `)

// sessionFatal matches the FATAL messages that end only a session, not the server.
var sessionFatal = regexp.MustCompile(`^(the database system is |terminating |no pg_hba\.conf entry|` +
	`password authentication failed|sorry, too many clients)`)
