package cli

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"matriarch/docs/runbooks"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/view"
	"matriarch/internal/view/viewtest"
)

// checkCommand compares a command line with the program's verbs, flags, arguments and settings.
func checkCommand(line string) error {
	app := newApp(&cmdutil.Factory{})
	verb, flags := &cli.Command{Subcommands: app.Commands}, append(app.Flags, cli.HelpFlag)
	for words := strings.Fields(line)[1:]; len(words) > 0; words = words[1:] {
		word := words[0]
		key, _, setting := strings.Cut(word, "=")
		switch {
		case word[0] == '-':
			if !slices.ContainsFunc(flags, func(f cli.Flag) bool { return slices.Contains(f.Names(), strings.TrimLeft(key, "-")) }) {
				return fmt.Errorf("there is no flag %s", word)
			}
			line := commandLine{levels: []level{{command: &cli.Command{Flags: flags}}}}
			if _, flag := line.findFlag(word); flag.TakesValue() && !setting {
				if words = words[1:]; len(words) == 0 {
					return fmt.Errorf("%s needs a value", word)
				}
			}
		case len(verb.Subcommands) > 0:
			if verb = verb.Command(word); verb == nil {
				return fmt.Errorf("there is no verb %s", word)
			}
			flags = append(flags, verb.Flags...)
		case strings.TrimSpace(verb.ArgsUsage) == "":
			return fmt.Errorf("%s takes no argument %s", verb.Name, word)
		case setting && !strings.Contains(verb.Description, "   "+key+" "):
			return fmt.Errorf("there is no setting %s", key)
		}
	}
	return nil
}

func TestAdviceNamesCommandsThatExist(t *testing.T) {
	texts := map[string]string{}
	for _, name := range runbooks.Names() {
		texts["runbook "+name], _ = runbooks.Text(name)
	}
	for _, k := range view.ProblemKinds {
		texts["trouble "+k.Code] = k.Next
	}
	for name, st := range viewtest.States() {
		texts["state "+name] = view.NewCluster(st).Summary.You
	}
	command := regexp.MustCompile("(?m)(?:^|`|: )(matriarch [^`\n]+)")
	for where, text := range texts {
		for _, m := range command.FindAllStringSubmatch(text, -1) {
			if err := checkCommand(m[1]); err != nil {
				t.Errorf("%s: %s: %v", where, m[1], err)
			}
		}
	}
	for _, wrong := range []string{"pause", "backup make", "restart N", "failover --lose", "config set tll=4s", "explain --group"} {
		if checkCommand("matriarch "+wrong) == nil {
			t.Errorf("%q passes the check", wrong)
		}
	}
}
