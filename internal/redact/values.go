package redact

import (
	"regexp"
	"strings"
)

var (
	// placeholder matches what PostgreSQL replaces in a command, such as %p.
	placeholder = regexp.MustCompile(`%[fpr%]`)
	// escapable matches the characters that JSON, CSV, SQL or a shell may write differently.
	escapable = regexp.MustCompile(`["'\\<>&\x00-\x1f]+`)
	// separator matches what divides a command, a URL or a connection string into words.
	separator = regexp.MustCompile(`[\s=:@,;|()?]+`)
	// ordinaryWord matches option names, program names and numbers. Removing those everywhere would ruin a log.
	ordinaryWord = regexp.MustCompile(`^([a-z_./-]*|[\d.]*)$`)
	// absolutePath matches a path, which the reader of an error message needs.
	absolutePath = regexp.MustCompile(`^/[\w.-]+/[\w./-]*$`)
)

// Fragments returns the literal strings by which a secret value can show in text, for New. The value is that of a
// parameter, or an argument of a command. Text may have it with its placeholders expanded and its quotes escaped, and
// a program may repeat a single argument.
func Fragments(value string) []string {
	fragments := []string{value}
	for _, segment := range placeholder.Split(value, -1) {
		for _, piece := range append(escapable.Split(segment, -1), segment) {
			if piece = strings.TrimSpace(piece); !absolutePath.MatchString(piece) {
				fragments = append(fragments, piece)
			}
		}
		for _, word := range separator.Split(escapable.ReplaceAllString(segment, " "), -1) {
			if !ordinaryWord.MatchString(word) && !absolutePath.MatchString(word) {
				fragments = append(fragments, word)
			}
		}
	}
	return fragments
}
