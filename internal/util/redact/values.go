package redact

import (
	"regexp"
	"slices"
	"strings"
)

var (
	// placeholder matches the placeholders that PostgreSQL expands in a shell command, such as %p in archive_command.
	placeholder = regexp.MustCompile(`%[fpr%]`)
	// escapable matches the characters that JSON, CSV, SQL or a shell may escape.
	escapable = regexp.MustCompile(`["'\\<>&\x00-\x1f]+`)
	// separator matches the characters that divide a command, a URL or a connection string into words.
	separator = regexp.MustCompile(`[\s=:@,;|()?]+`)
	// ordinaryWord matches option names, program names and numbers. Redacting such words would make a log unreadable.
	ordinaryWord = regexp.MustCompile(`^([a-z_./-]*|[\d.]*)$`)
	// absolutePath matches an absolute path. Paths are not redacted, because error messages are useless without them.
	absolutePath = regexp.MustCompile(`^/[\w.-]+/[\w./-]*$`)
	// optionValue matches the value in "-p value", "--name value", "--name=value" and "VARIABLE=value".
	optionValue = regexp.MustCompile(`(?:^|\s)(?:(?:-\w|--?[\w-]+)(?:=|\s+)|[A-Z][A-Z\d_]*=)([^\s-]\S*)`)
	// attachedValue matches the value in "-pvalue".
	attachedValue = regexp.MustCompile(`(?:^|\s)-[A-Za-z](\S+)`)
)

// commonWords occur in every cluster's logs. They are never treated as secrets, even as the value of an option.
var commonWords = []string{
	"postgres", "postgresql", "matriarch", "primary", "standby", "replica", "coordinator", "worker", "localhost",
}

// Fragments splits a confidential value into the substrings that should be removed from logs. Pass the result to New.
// The value is a parameter's value or an argument of a command.
//
// Searching a log for the whole value is not enough. The log may show the value with its placeholders expanded and its
// quotes escaped, and a program may print just one of its arguments. Lower-case words and numbers are too common to be
// removed everywhere. Inside a command, they are returned only if they are the value of an option or of an environment
// variable.
func Fragments(value string) []string {
	fragments := []string{value}
	for _, segment := range placeholder.Split(value, -1) {
		for _, piece := range append(escapable.Split(segment, -1), segment) {
			piece = strings.TrimSpace(piece)
			if !absolutePath.MatchString(piece) {
				fragments = append(fragments, piece)
			}
		}
		unquoted := escapable.ReplaceAllString(segment, " ")
		for _, word := range separator.Split(unquoted, -1) {
			if !ordinaryWord.MatchString(word) && !absolutePath.MatchString(word) {
				fragments = append(fragments, word)
			}
		}
		fragments = append(fragments, findOptionValues(unquoted)...)
	}
	return slices.DeleteFunc(fragments, func(s string) bool { return slices.Contains(commonWords, s) })
}

// findOptionValues returns the words within the values of a command's options, except absolute paths.
func findOptionValues(command string) (words []string) {
	for _, pattern := range []*regexp.Regexp{optionValue, attachedValue} {
		for _, match := range pattern.FindAllStringSubmatch(command, -1) {
			words = append(words, separator.Split(match[1], -1)...)
		}
	}
	return slices.DeleteFunc(words, absolutePath.MatchString)
}
