package cli

import (
	"embed"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/local/statedir"
)

// completionFlag is the flag that makes urfave/cli print completions instead of running the command. The shell scripts
// put it after the word that is being typed.
const completionFlag = "--generate-bash-completion"

// completeFiles is the special completion candidate that instructs the shell script to complete file names.
const completeFiles = ":files"

//go:embed shells
var completionScripts embed.FS

func completionCommand(f *cmdutil.Factory) *cli.Command {
	return &cli.Command{
		Name: "completion", Usage: "print a shell completion script", ArgsUsage: "SHELL",
		Description: "SHELL is bash, fish or zsh. The distribution packages already install these scripts.\n" +
			"Example:\n   matriarch completion bash > /etc/bash_completion.d/matriarch",
		Action: func(c *cli.Context) error {
			script, err := completionScripts.ReadFile("shells/" + c.Args().First())
			if err != nil {
				return cmdutil.Usagef("shell %q must be one of bash, fish, zsh", c.Args().First())
			}
			_, err = f.Out.Write(script)
			return err
		},
	}
}

// prepareCompletion configures app to print the shell completions for the word under the cursor. The argument typed
// holds the preceding words, and the argument prefix holds the part of the word that has been typed so far.
//
// It returns the arguments that the caller must pass when it runs app. They contain only commands and global flags,
// because urfave/cli would execute a command line that contains "--" instead of completing it.
func prepareCompletion(f *cmdutil.Factory, app *cli.App, typed []string, prefix string) []string {
	// Bash splits --flag=value into three words.
	line := parseCommandLine(app, slices.DeleteFunc(slices.Clone(typed), func(word string) bool { return word == "=" }))
	app.EnableBashCompletion = true
	app.BashComplete = func(c *cli.Context) {
		f.Bind(c)
		for _, candidate := range listCandidates(f, line, prefix) {
			if candidate == completeFiles || strings.HasPrefix(candidate, prefix) {
				fmt.Fprintln(f.Out, candidate)
			}
		}
	}
	line.command().BashComplete = app.BashComplete
	args := append([]string{typed[0]}, slices.Concat(line.levels[0].flags...)...)
	for _, level := range line.levels[1:] {
		args = append(args, level.command.Name)
	}
	return append(args, completionFlag)
}

// listCandidates returns the completion candidates for the word that follows line. A tab separates a candidate from its
// description.
func listCandidates(f *cmdutil.Factory, line commandLine, prefix string) (candidates []string) {
	command := line.command()
	switch {
	case line.flagWithoutValue != "":
		_, flag := line.findFlag(line.flagWithoutValue)
		_, usage, _ := strings.Cut(flag.GetUsage(), "`")
		placeholder, _, _ := strings.Cut(usage, "`")
		return listValues(f, placeholder)
	case strings.HasPrefix(prefix, "-"):
		for _, flag := range slices.Concat(command.Flags, line.levels[0].command.Flags, []cli.Flag{cli.HelpFlag}) {
			for _, name := range flag.Names() {
				candidates = append(candidates, withDashes(name))
			}
		}
		slices.Sort(candidates)
		return slices.Compact(candidates)
	case len(command.Subcommands) == 0:
		placeholder, _, _ := strings.Cut(command.ArgsUsage, " ")
		return listValues(f, strings.Trim(placeholder, "[]"))
	}
	for _, sub := range command.VisibleCommands() {
		candidates = append(candidates, sub.Name+"\t"+sub.Usage)
	}
	return candidates
}

// listValues returns the completion candidates for a placeholder of the help text, such as NODE or FILE. It reads the
// names of nodes and groups from the state directory. It contacts no node and ignores errors, because completion must
// neither hang nor print a message.
func listValues(f *cmdutil.Factory, placeholder string) (values []string) {
	switch placeholder {
	case "FILE", "DIR", "SOCKET":
		return []string{completeFiles}
	case "FORMAT":
		return outputFormats
	case "WHEN":
		return colorModes
	}
	cfg, err := f.LoadConfig()
	if err != nil || f.ContextName != "" {
		return nil
	}
	peers, _ := statedir.Dir(cfg.StateDir).Peers()
	for _, peer := range peers {
		switch {
		case placeholder == "NODE":
			values = append(values, peer.Name)
		case slices.Contains([]string{"G", "GROUP", "GROUP..."}, placeholder) && peer.Group != fsm.NoGroup:
			values = append(values, fmt.Sprint(peer.Group))
		}
	}
	slices.Sort(values)
	return slices.Compact(values)
}
