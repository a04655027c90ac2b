package message

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

// MaxListed is the number of items that List and Join print.
const MaxListed = 10

// List joins the first few names with commas, and adds the number of the others. Use it for a list whose length
// depends on the data, if the operator can get the other names from a command or by repeating the attempt.
func List[S ~string](names []S) string { return Join(names, ", ") }

// ListAll joins all names with commas, and begins an indented line after every few. Use it for a list that is printed
// only once, and on each of whose names the operator must act.
func ListAll[S ~string](names []S) string {
	var lines []string
	for chunk := range slices.Chunk(names, MaxListed) {
		lines = append(lines, List(chunk))
	}
	return strings.Join(lines, ",\n  ")
}

// Join is List with another separator. It quotes an item that has a line break or another unprintable character.
func Join[S ~string](items []S, separator string) string {
	var shown []string
	for _, item := range items[:min(len(items), MaxListed)] {
		text := string(item)
		if strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) }) {
			text = strconv.Quote(text)
		}
		shown = append(shown, text)
	}
	text := strings.Join(shown, separator)
	if others := len(items) - len(shown); others > 0 {
		text += fmt.Sprintf(" and %d more", others)
	}
	return text
}
