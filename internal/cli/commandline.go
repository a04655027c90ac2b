package cli

import (
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// commandLine is a command line, split into its commands, their flags and the arguments.
type commandLine struct {
	levels    []level // the program, then the command and its subcommands
	arguments []string
	openFlag  string // a flag at the end of the line whose value is missing
}

// level is one command of a command line.
type level struct {
	command *cli.Command
	flags   []string // the given flags that this command defines, with their values
}

// parseCommandLine assigns each flag to the command that defines it, wherever the flag stands in words.
func parseCommandLine(app *cli.App, words []string) commandLine {
	root := &cli.Command{Name: words[0], Flags: app.Flags, Subcommands: app.Commands}
	line := commandLine{levels: []level{{command: root}}}
	var flags [][]string
	for i := 1; i < len(words); i++ {
		word := words[i]
		switch sub := line.command().Command(word); {
		case word == "--":
			line.arguments, i = append(line.arguments, words[i+1:]...), len(words)
		case len(word) > 1 && word[0] == '-':
			switch _, flag := line.findFlag(word); {
			case flag == nil || !flag.TakesValue() || strings.Contains(word, "="):
				flags = append(flags, words[i:i+1])
			case i+1 == len(words):
				line.openFlag = word
			default:
				flags, i = append(flags, words[i:i+2]), i+1
			}
		case sub != nil && len(line.arguments) == 0:
			line.levels = append(line.levels, level{command: sub})
		default:
			line.arguments = append(line.arguments, word)
		}
	}
	for _, flag := range flags { // A flag may precede the command that defines it.
		owner, _ := line.findFlag(flag[0])
		owner.flags = append(owner.flags, flag...)
	}
	return line
}

// command returns the innermost command.
func (l commandLine) command() *cli.Command { return l.levels[len(l.levels)-1].command }

// findFlag returns the innermost level that defines a flag, and the definition. For an unknown flag it returns the
// innermost level, where the library reports the error.
func (l commandLine) findFlag(word string) (*level, cli.DocGenerationFlag) {
	name, _, _ := strings.Cut(strings.TrimLeft(word, "-"), "=")
	for i := range slices.Backward(l.levels) {
		for _, flag := range l.levels[i].command.Flags {
			if definition, ok := flag.(cli.DocGenerationFlag); ok && slices.Contains(flag.Names(), name) {
				return &l.levels[i], definition
			}
		}
	}
	return &l.levels[len(l.levels)-1], nil
}

// words returns the line in the order that the library requires: each command with its flags, then the arguments.
func (l commandLine) words() (words []string) {
	for _, level := range l.levels {
		words = append(append(words, level.command.Name), level.flags...)
	}
	if slices.ContainsFunc(l.arguments, func(s string) bool { return strings.HasPrefix(s, "-") }) {
		words = append(words, "--")
	}
	return append(words, l.arguments...)
}
