// Package yamlfile reads the YAML files that operators type: a node's configuration file, a file of parameters, and the
// declaration of containers. It ignores nothing in silence, and its errors name the file, the line and the key.
package yamlfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"

	"matriarch/internal/util/message"
)

// Decode reads a file's text, which may be empty, into the struct that target points to. Fields that the file does not
// set keep their values. A map field with the tag `keys:"lower"` gets its keys in lower case.
//
// If only keys or types are wrong, Decode reads the other values, and returns the Report together with the error. After
// any other error the Report is nil.
func Decode(file string, text []byte, target any) (*Report, error) {
	root, err := parseDocument(file, text)
	if err != nil {
		return nil, err
	}
	r := &Report{file: file, lines: map[string]int{}, merged: map[merge]bool{}}
	if root == nil {
		return r, nil
	}
	if err := checkSpaces(file, root); err != nil {
		return nil, err
	}
	r.checkValue(root, field{kind: reflect.TypeOf(target).Elem()}, "")
	err = root.Decode(target) // The decoder skips the keys and values that are reported.
	if err != nil && len(r.Errors) == 0 {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return r, errors.Join(r.Errors...)
}

// ParseBool reads one of YAML's words for a boolean, such as true, on or yes.
func ParseBool(text string) (value, ok bool) {
	n := yaml.Node{Kind: yaml.ScalarNode, Value: text}
	err := n.Decode(&value)
	return value, err == nil && !isNull(&n)
}

// parseDocument returns the root of the only document that is not empty, or nil if there is none.
func parseDocument(file string, text []byte) (root *yaml.Node, err error) {
	decoder := yaml.NewDecoder(bytes.NewReader(text))
	for {
		var document yaml.Node
		err := decoder.Decode(&document)
		switch {
		case errors.Is(err, io.EOF):
			return root, nil
		case err != nil:
			return nil, explainSyntaxError(file, text, err)
		case isNull(document.Content[0]):
		case root != nil:
			return nil, message.Errorf("%s:%d: the file has more than one YAML document:"+
				"\nHINT: remove the line '---', and write each key only once", file, document.Line)
		default:
			root = document.Content[0]
		}
	}
}

// noBreakSpaces come with text that is copied from a web page or a word processor. YAML reads them as letters.
const noBreakSpaces = "\u00a0\u2007\u202f"

var (
	tabIndentation = regexp.MustCompile(`^[ -]*\t`)
	assignment     = regexp.MustCompile(`^\s*[\w.]+\s*=`) // as in postgresql.conf
)

const assignmentHint = "write 'name: value' instead of 'name = value'"

// explainSyntaxError adds the first common typing mistake in text to the parser's error, which names none of them.
func explainSyntaxError(file string, text []byte, err error) error {
	for i, line := range strings.Split(string(text), "\n") {
		line, _, _ = strings.Cut(line, "#")
		var mistake, hint string
		switch {
		case strings.ContainsAny(line, noBreakSpaces):
			mistake, hint = "contains a no-break space", "replace it with an ordinary space"
		case tabIndentation.MatchString(line):
			mistake, hint = "is indented with a tab", "indent with spaces"
		case assignment.MatchString(line):
			mistake, hint = "has an equals sign", assignmentHint
		case strings.HasPrefix(line, "```"):
			mistake, hint = "is a Markdown code fence", "remove the lines that start with ```"
		default:
			continue
		}
		return message.Errorf("%s: %w:\nDETAIL: line %d %s;\nHINT: %s", file, err, i+1, mistake, hint)
	}
	return fmt.Errorf("%s: %w", file, err)
}

// checkSpaces returns an error for the first no-break space in an unquoted key or value at or below n.
func checkSpaces(file string, n *yaml.Node) error {
	if n.Style == 0 && strings.ContainsAny(n.Value, noBreakSpaces) {
		return message.Errorf("%s:%d: found a no-break space:"+
			"\nHINT: replace it with an ordinary space, or quote the value", file, n.Line)
	}
	for _, child := range n.Content {
		if err := checkSpaces(file, child); err != nil {
			return err
		}
	}
	return nil
}
