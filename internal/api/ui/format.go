package ui

import (
	"strings"
	"time"

	"matriarch/internal/view"
)

func formatTime(t time.Time) string { return view.Time(t, nil) }

// either returns a if first is true, and b otherwise.
func either[T any](first bool, a, b T) T {
	if first {
		return a
	}
	return b
}

// capitalize converts the first letter of an ASCII word to upper case.
func capitalize(word string) string {
	return strings.ToUpper(word[:min(1, len(word))]) + word[min(1, len(word)):]
}
