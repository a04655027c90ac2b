package host

import (
	"regexp"
	"strings"
)

// Users with the viewer role can read a node's status reports and the errors of its actions. Reports and errors
// therefore include only the parameter values that Config.IsValueVisible allows. Other values appear only in
// PostgreSQL's own log (ADR 59).

const (
	hiddenValue = "(hidden)" // stands in for a value in a report
	omitted     = "..."      // stands in for a value in a message of PostgreSQL
)

var (
	// quotedValue matches the value in a message about an invalid parameter, or about a syntax error in a file.
	quotedValue = regexp.MustCompile(`(parameter "[^"]*": |near token )".*"`)
	// beforeValue matches the start of a message, up to its first quoted string that is not the name of a parameter.
	beforeValue = regexp.MustCompile(`^(?:[^"]*parameter "[\w.]*")*[^"]*`)
)

// omitParameterValue removes the value from a message in which PostgreSQL refuses a parameter.
func omitParameterValue(message string) string {
	return quotedValue.ReplaceAllString(message, `$1"`+omitted+`"`)
}

// OmitQuoted replaces the quoted strings in a PostgreSQL error message with "...", but keeps quoted parameter names.
// The messages of a failed start quote parameter values, such as library and file names, which may be secret.
func OmitQuoted(message string) string {
	start := beforeValue.FindString(message)
	first, last := len(start), strings.LastIndexByte(message, '"')
	if first >= len(message) {
		return message
	}
	if last == first {
		return start + omitted
	}
	value, _, _ := strings.Cut(message[first+1:], `"`)
	rest := message[last+1:]
	if value != "" {
		rest = strings.ReplaceAll(rest, value, omitted) // The dynamic loader repeats a library's path without quotes.
	}
	return start + `"` + omitted + `"` + rest
}

// ReportableValue returns value if status reports may show the parameter's value, and "(hidden)" otherwise.
func (c Config) ReportableValue(parameter, value string) string {
	if c.IsValueVisible != nil && c.IsValueVisible(parameter) {
		return value
	}
	return hiddenValue
}
