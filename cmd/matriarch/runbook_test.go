package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"matriarch/docs/runbooks"
	"matriarch/internal/view"
	"matriarch/internal/view/viewtest"
)

func TestRunbookNeedsNoCluster(t *testing.T) {
	read := func(args ...string) (string, int) {
		var out strings.Builder
		code := run(t.Context(), append([]string{"matriarch", "--config", "/no/such/file", "runbook"}, args...), strings.NewReader(""), &out, &out)
		return out.String(), code
	}
	list, _ := read()
	for _, name := range runbooks.Names() {
		if out, code := read(name); code != 0 || !strings.HasPrefix(out, runbooks.Title(name)+"\n===") || !strings.Contains(list, name) {
			t.Errorf("%s: exit %d\n%s", name, code, out)
		}
	}
	for _, k := range view.Kinds {
		if out, code := read(k.Code); code != 0 || !strings.HasPrefix(out, runbooks.Title(k.Runbook)) {
			t.Errorf("%s: exit %d\n%s", k.Code, code, out)
		}
	}
	if out, code := read("../design"); code != 2 || !strings.Contains(out, "no runbook") {
		t.Errorf("an unknown name: exit %d %s", code, out)
	}
}

// checkCommand compares a command line with the program's verbs, flags, arguments and settings.
func checkCommand(line string) error {
	app := (&program{}).app()
	verb, flags := &cli.Command{Subcommands: app.Commands}, append(app.Flags, cli.HelpFlag)
	for words := strings.Fields(line)[1:]; len(words) > 0; words = words[1:] {
		word := words[0]
		key, _, setting := strings.Cut(word, "=")
		switch {
		case word[0] == '-':
			if !slices.ContainsFunc(flags, func(f cli.Flag) bool { return slices.Contains(f.Names(), strings.TrimLeft(key, "-")) }) {
				return fmt.Errorf("there is no flag %s", word)
			}
			if _, takes := owner([]level{{known: flags}}, word); takes {
				if words = words[1:]; len(words) == 0 {
					return fmt.Errorf("%s needs a value", word)
				}
			}
		case len(verb.Subcommands) > 0:
			if verb = find(verb.Subcommands, word); verb == nil {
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
	for _, k := range view.Kinds {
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
