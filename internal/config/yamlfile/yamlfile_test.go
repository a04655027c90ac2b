package yamlfile_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"matriarch/internal/config/yamlfile"
)

type file struct {
	Priority   int               `yaml:"priority"`
	Parameters map[string]string `keys:"lower" yaml:"parameters"`
	Workers    map[string]string `keys:"lower" yaml:"workers"`
	Paths      map[string]string `yaml:"paths"`
	Lines      []string          `yaml:"lines"`
	Internal   string            `yaml:"-"`
}

func TestDecode(t *testing.T) {
	type values = map[string]string
	for text, want := range map[string]file{
		"# nothing":                          {},
		"---\npriority: 1\n---\n# nothing\n": {Priority: 1},
		"priority: 010":                      {Priority: 10},
		"priority: -09":                      {Priority: -9},
		"priority: 00":                       {},
		"priority:\t2 # a\u00a0comment":      {Priority: 2},
		"lines: ['a\u00a0b', a = b]":         {Lines: []string{"a\u00a0b", "a = b"}},
		"parameters: {Mode: 0600, jit: on}":  {Parameters: values{"mode": "0600", "jit": "on"}},
		"paths: {/a: x, /A: y}":              {Paths: values{"/a": "x", "/A": "y"}},
		"parameters: &all {A: 1, b: 2}\nworkers: {<<: *all, a: 3}": {
			Parameters: values{"a": "1", "b": "2"}, Workers: values{"a": "3", "b": "2"},
		},
	} {
		var got file
		_, err := yamlfile.Decode("FILE", []byte(text), &got)
		require.NoError(t, err, text)
		require.Empty(t, cmp.Diff(want, got), text)
	}
}

func TestDecodeNamesTheMistake(t *testing.T) {
	for text, want := range map[string]string{
		"priority: 1\n---\nlines: [a]":              "FILE:2: the file has more than one YAML document",
		"parameters:\n  work_mem: 1\n  Work_Mem: 2": "FILE:3: parameters.work_mem: duplicate key",
		"parameters:\n\twork_mem: 1":                "line 2 is indented with a tab",
		"parameters:\n  a: 1\n\tb: 2":               "line 3 is indented with a tab",
		"parameters:\n\u00a0\u00a0a: 1":             "FILE:2: found a no-break space",
		"parameters:\n  a: \u00a01":                 "FILE:2: found a no-break space",
		"parameters:\n  a:\u00a01\n  b: 2":          "line 2 contains a no-break space",
		"parameters:\n  work_mem = 16MB":            `FILE:2: parameters: found "work_mem =": write 'name: value'`,
		"parameters:\n  a: 1\n  work_mem = 16MB":    "line 3 has an equals sign",
		"parameters: {work_mem=16MB}":               `found "work_mem="`,
		"work_mem = 16MB\njit = off":                `FILE:1: the file: found "work_mem ="`,
		"```yaml\npriority: 1\n```":                 "line 1 is a Markdown code fence",
		"'-': x":                                    "unknown key -",
		"<<: {prority: 1}":                          "did you mean priority?",
		"parameters: &loop {<<: *loop}":             "contains itself",
		"parameters: {[a]: 1}":                      "FILE",
	} {
		_, err := yamlfile.Decode("FILE", []byte(text), new(file))
		require.ErrorContains(t, err, want, text)
	}
}
