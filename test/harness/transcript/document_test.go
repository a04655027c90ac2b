package transcript

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDocumentKeepsEverythingButTheOutput(t *testing.T) {
	text := strings.ReplaceAll(`# Title

~~~
# not a heading
db1$ not a transcript
~~~

~~~console
db1$ first
old
~~~

## Steps

1. Run:

   ~~~console
   work1-2$ second \
     --flag
   one

     two
   db1$ third
   ~~~
`, "~~~", "```")
	d := parseDocument(text)
	var got [][]string
	for _, c := range d.commands {
		got = append(got, []string{c.heading, c.String(), c.output})
	}
	require.Equal(t, [][]string{
		{"Title", "db1$ first", "old\n"},
		{"Steps", "work1-2$ second \\\n  --flag", "one\n\n  two\n"},
		{"Steps", "db1$ third", ""},
	}, got)
	require.Equal(t, text, d.format())

	d.commands[2].output = "no newline"
	require.Equal(t, strings.Replace(text, "third\n", "third\n   no newline\n", 1), d.format())
}
