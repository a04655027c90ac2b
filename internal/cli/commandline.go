package cli

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/util/message"
)

// commandLine is a command line, split into its commands, their flags and the arguments.
type commandLine struct {
	levels           []commandLevel // the program, then the command and its subcommands
	arguments        []string
	flagWithoutValue string // a flag at the end of the line whose value is missing
	// wordsBeforeArguments lists the words that directly precede an argument. If such a word is an unknown flag, the
	// argument may be its value.
	wordsBeforeArguments []string
}

// commandLevel is the program, a command or a subcommand within a command line, together with its flags.
type commandLevel struct {
	command *cli.Command
	flags   [][]string // the given flags that this command defines, with their values
}

// parseCommandLine splits the words of a command line into commands, flags and arguments. It assigns each flag to the
// command that defines the flag, regardless of the flag's position.
func parseCommandLine(app *cli.App, words []string) commandLine {
	root := &cli.Command{Name: words[0], Flags: app.Flags, Subcommands: app.Commands}
	line := commandLine{levels: []commandLevel{{command: root}}}
	var flags [][]string
	for i := 1; i < len(words); i++ {
		word := words[i]
		switch sub := line.command().Command(word); {
		case word == "--":
			line.arguments, i = append(line.arguments, words[i+1:]...), len(words)
		case len(word) > 1 && word[0] == '-':
			switch _, definition := line.findFlag(word); {
			case definition == nil || !definition.TakesValue() || strings.Contains(word, "="):
				flags = append(flags, words[i:i+1])
			case i+1 == len(words):
				line.flagWithoutValue = word
			default:
				flags, i = append(flags, words[i:i+2]), i+1
			}
		case sub != nil && len(line.arguments) == 0:
			line.levels = append(line.levels, commandLevel{command: sub})
		default:
			line.arguments = append(line.arguments, word)
			line.wordsBeforeArguments = append(line.wordsBeforeArguments, words[i-1])
		}
	}
	for _, given := range flags { // A flag may precede the command that defines it.
		owner, _ := line.findFlag(given[0])
		owner.flags = append(owner.flags, given)
	}
	return line
}

// command returns the last subcommand that the line names, or the program itself if the line names no command.
func (l commandLine) command() *cli.Command { return l.levels[len(l.levels)-1].command }

// findFlag looks up the flag in word, such as "--group=1", beginning with the last subcommand. It returns the command
// that defines the flag, and the definition. For an unknown flag it returns the last subcommand and nil.
func (l commandLine) findFlag(word string) (*commandLevel, cli.DocGenerationFlag) {
	name, _, _ := strings.Cut(strings.TrimLeft(word, "-"), "=")
	for i := range slices.Backward(l.levels) {
		for _, own := range l.levels[i].command.Flags {
			if definition, ok := own.(cli.DocGenerationFlag); ok && slices.Contains(own.Names(), name) {
				return &l.levels[i], definition
			}
		}
	}
	return &l.levels[len(l.levels)-1], nil
}

// dropInvalidFlags removes the flags that are unknown or have an invalid value, and returns a usage error for each of
// them. urfave/cli would report only the first. If there is an error, dropInvalidFlags also removes --help, with which
// urfave/cli would exit successfully before the errors are reported. The result isAmbiguous is true if an argument
// may be the value of an unknown flag.
//
// Parsing stores the values in the flags' definitions, and a flag that can be repeated would then get each value twice.
// The line must therefore belong to an app that is never run.
func (l commandLine) dropInvalidFlags() (errs []error, isAmbiguous bool) {
	for i, level := range l.levels {
		set := flag.NewFlagSet("", flag.ContinueOnError)
		set.SetOutput(io.Discard)
		for _, definition := range level.command.Flags {
			_ = definition.Apply(set) // urfave/cli reports an invalid environment variable.
		}
		l.levels[i].flags = slices.DeleteFunc(level.flags, func(words []string) bool {
			err := set.Parse(words)
			if err == nil || errors.Is(err, flag.ErrHelp) {
				return false
			}
			if name, _, hasValue := strings.Cut(words[0], "="); set.Lookup(strings.TrimLeft(name, "-")) == nil {
				isAmbiguous = isAmbiguous || !hasValue && slices.Contains(l.wordsBeforeArguments, name)
				err = fmt.Errorf("unknown flag %s", withDashes(strings.TrimLeft(name, "-")))
				if hint, ok := replacementHints[level.command.Name+" "+name]; ok {
					err = message.Errorf("%w:\nHINT: %s", err, hint)
				}
			}
			errs = append(errs, cmdutil.Usagef("%v", err))
			return true
		})
	}
	if l.flagWithoutValue != "" {
		errs = append(errs, cmdutil.Usagef("flag %s needs a value", l.flagWithoutValue))
	}
	for i, level := range l.levels {
		l.levels[i].flags = slices.DeleteFunc(level.flags, func(words []string) bool {
			return len(errs) > 0 && slices.Contains(cli.HelpFlag.Names(), strings.TrimLeft(words[0], "-"))
		})
	}
	return errs, isAmbiguous
}

// words returns the command line in the order that urfave/cli requires: each command followed by its flags, and then
// the positional arguments.
func (l commandLine) words() (words []string) {
	for _, level := range l.levels {
		words = append(append(words, level.command.Name), slices.Concat(level.flags...)...)
	}
	if slices.ContainsFunc(l.arguments, func(s string) bool { return strings.HasPrefix(s, "-") }) {
		words = append(words, "--")
	}
	return append(words, l.arguments...)
}
