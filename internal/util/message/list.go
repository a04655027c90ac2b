package message

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
)

// MaxListed is the number of items that List and Join print.
const MaxListed = 10

// List joins the first few names with commas, and adds the number of the others. Use it for every list whose length
// depends on the data, such as one of tables, databases or roles.
func List[S ~string](names []S) string { return Join(names, ", ") }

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
