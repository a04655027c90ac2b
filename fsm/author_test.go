package fsm

import (
	"strings"
	"testing"
)

// reasonWithAuthor returns the reason of a refusal with the name of the author that it refers to.
func reasonWithAuthor(res Result) string { return strings.Replace(res.Reason, "{by}", res.By.Name, 1) }

func TestRefusalBoundsItsAuthor(t *testing.T) {
	res := refuse("begun by {by}").withAuthor(UserAuthor(strings.Repeat("a", maxName)))
	if n := len(res.By.Name); n == 0 || n > maxStoredRefusal {
		t.Errorf("the name has %d bytes", n)
	}
}
