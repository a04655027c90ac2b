package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/shlex"

	"matriarch/docs/runbooks"
	"matriarch/internal/view"
	"matriarch/test/harness/cluster"
)

// operator runs the command blocks of a runbook in order.
type operator struct {
	c            *cluster.Cluster
	runbook      string
	blocks       []string
	done         int
	placeholders map[string]string // by placeholder
}

// followRunbook runs a subtest that fails unless it runs every command block of the runbook.
func followRunbook(c *cluster.Cluster, name string, steps func(*testing.T, *operator)) {
	o := &operator{c: c, runbook: name, placeholders: map[string]string{"G": "0"}}
	text, _ := runbooks.Text(name)
	for i, part := range strings.Split(text, "```\n") {
		if i%2 == 1 {
			o.blocks = append(o.blocks, addGroupFlags(text, part))
		}
	}
	c.Run(name, func(t *testing.T) {
		steps(t, o)
		followedRunbooks.Store(name, true)
		if o.done == 0 || o.done < len(o.blocks) {
			t.Errorf("these commands were not run:\n%s", strings.Join(o.blocks[o.done:], "\n"))
		}
	})
}

// groupAdvice matches the sentence in which a runbook lists the commands that need --group with Citus.
var groupAdvice = regexp.MustCompile("add\\s`--group G`\\sto\\s([^.]+)\\.")

// addGroupFlags adds --group G to those commands of a block that the runbook's text lists for a Citus cluster.
func addGroupFlags(text, block string) string {
	for _, advice := range groupAdvice.FindAllStringSubmatch(text, -1) {
		for i, command := range strings.Split(advice[1], "`") {
			if i%2 == 1 {
				block = strings.ReplaceAll(block, "matriarch "+command, "matriarch "+command+" --group G")
			}
		}
	}
	return block
}

// with sets the value of a placeholder.
func (o *operator) with(placeholder, value string) *operator {
	o.placeholders[placeholder] = value
	return o
}

// repeatBlock makes the following call of runNext repeat the last block.
func (o *operator) repeatBlock() *operator {
	o.done--
	return o
}

var placeholder = regexp.MustCompile(`\b[A-Z]+\b`)

// runNext runs the next block on a node. Its output must contain all of want.
func (o *operator) runNext(n *cluster.Node, want ...string) string {
	t := o.c.T
	t.Helper()
	if o.done == len(o.blocks) {
		t.Fatal("the runbook has no further commands")
	}
	var all strings.Builder
	block := placeholder.ReplaceAllStringFunc(o.blocks[o.done], func(word string) string {
		if value, isPlaceholder := o.placeholders[word]; isPlaceholder {
			return value
		}
		return word
	})
	block = strings.ReplaceAll(block, "\\\n", "")
	for line := range strings.Lines(strings.TrimSpace(block)) {
		// A node that has just started refuses commands at first.
		o.c.Eventually(line, func() error {
			out, err := o.runLine(n, strings.TrimSpace(line))
			if err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			all.WriteString(out)
			return nil
		})
	}
	for _, w := range want {
		if !strings.Contains(all.String(), w) {
			t.Errorf("no %q in the output of\n%s\n%s", w, o.blocks[o.done], &all)
		}
	}
	o.done++
	return all.String()
}

// needsConfirmation matches the commands that ask for confirmation.
var needsConfirmation = regexp.MustCompile(
	`^matriarch (switchover|(site )?failover|restart|reinit|remove|maintenance end|` +
		`config set|ca rotate|upgrade citus)\b`)

// exitsOneOnProblem matches the commands that exit with code 1 when they find a problem.
var exitsOneOnProblem = regexp.MustCompile(`^matriarch (doctor|citus status)\b`)

func (o *operator) runLine(n *cluster.Node, line string) (string, error) {
	args, err := shlex.Split(line)
	switch {
	case err != nil:
		return "", err
	case line == "systemctl start matriarch":
		n.Start()
		return "", nil
	case line == "systemctl stop matriarch":
		n.Interrupt()
		return "", nil
	case args[0] != "matriarch":
		script := strings.ReplaceAll(line, "/var/lib/matriarch", n.Dir)
		out, err := exec.CommandContext(o.c.T.Context(), "sh", "-ec", script).CombinedOutput()
		return string(out), err
	case args[1] == "join":
		args = append(args, "--state-dir", n.Dir)
	case needsConfirmation.MatchString(line):
		args = append(args, "--yes")
	}
	// The recover command prompts for the node's name.
	r := n.CLIWithInput(n.Name+"\n", args[1:]...)
	if r.Code == 0 || r.Code == 1 && r.Out != "" && exitsOneOnProblem.MatchString(line) {
		return r.Out + r.Err, nil
	}
	return r.Out + r.Err, fmt.Errorf("exit %d", r.Code)
}

// fetchCluster returns the output of `list` on the first running node.
func (o *operator) fetchCluster() (f view.Cluster, err error) {
	n := o.c.Nodes[slices.IndexFunc(o.c.Nodes, (*cluster.Node).Running)]
	r := n.CLI("list", "--output", "json")
	if err := json.Unmarshal([]byte(r.Out), &f); err != nil {
		return f, fmt.Errorf("%w: %s", err, r.Err)
	}
	return f, nil
}

// waitProblem waits until both `list` and the metrics report the problem with the given code.
func (o *operator) waitProblem(code string) (found view.Problem) {
	o.c.T.Helper()
	o.c.Eventually("the problem "+code+" is reported", func() error {
		f, err := o.fetchCluster()
		i := slices.IndexFunc(f.Problems, func(t view.Problem) bool { return string(t.Code) == code })
		if i < 0 || f.Summary.Stale && code != "no-leader" {
			return errors.Join(err, fmt.Errorf("the listed problems are %q and %q", f.HealthProblems, f.Notes))
		}
		found = f.Problems[i]
		return checkAbove(readMetricFromAnyNode(o.c.T, o.c, "matriarch_problem", `code="`+code+`"`), 0)
	})
	o.c.T.Log(found.Text)
	text, _ := runbooks.Text(found.Runbook)
	if found.Runbook != o.runbook && !strings.Contains(text, "("+o.runbook+".md)") {
		o.c.T.Errorf("%s refers to the runbook %s, which does not link to this runbook", code, found.Runbook)
	}
	return found
}

// waitResolved waits until the leader no longer lists a problem.
func (o *operator) waitResolved(code string) {
	o.c.T.Helper()
	o.c.Eventually("the problem "+code+" is resolved", func() error {
		f, err := o.fetchCluster()
		hasCode := func(p view.Problem) bool { return string(p.Code) == code }
		if f.Summary.Stale || slices.ContainsFunc(f.Problems, hasCode) {
			return fmt.Errorf("the listed problems are %q and %q", f.HealthProblems, f.Notes)
		}
		return err
	})
}
