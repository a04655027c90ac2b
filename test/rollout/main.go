package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
)

const (
	oldVersion = "1.0.0-rollout"
	newVersion = "99.0.0-rollout"
)

type options struct {
	dir, out string
	reduced  bool
	arbiter  bool
	takeover bool
	only     string
}

func main() {
	if err := mainErr(); err != nil {
		if _, reported := errors.AsType[*exec.ExitError](err); !reported {
			fmt.Fprintln(os.Stderr, "rollout:", err)
		}
		os.Exit(1) //nolint:forbidigo // a program's main
	}
}

func mainErr() error {
	o := options{dir: os.Getenv(insideVar)}
	f := flag.NewFlagSet("rollout", flag.ContinueOnError)
	f.StringVar(&o.out, "out", "rollout-out", "directory for playbook output, and for the logs of a failed run")
	f.BoolVar(&o.reduced, "reduced", false, "use three hosts, and only install, reinstall, upgrade, stop and cut power")
	f.BoolVar(&o.arbiter, "arbiter", false, "make the third host an arbiter (use with -reduced)")
	f.BoolVar(&o.takeover, "takeover", false, "take over a Patroni cluster, and give it back")
	f.StringVar(&o.only, "only", "",
		"comma-separated steps to run after the cluster is created; may include steps that are normally skipped")
	if err := f.Parse(os.Args[1:]); err != nil {
		return err
	}
	var err error
	o.out, err = filepath.Abs(o.out)
	if err != nil {
		return err
	}
	if o.dir == "" {
		return runInSandbox(o)
	}
	b, err := newTestbed(o)
	if err != nil {
		return err
	}
	began := time.Now()
	run := b.run
	if o.takeover {
		run = b.runTakeover
	}
	err = run(context.Background(), o)
	b.table.print(os.Stdout, time.Since(began))
	if err != nil {
		b.saveLogs(context.Background())
	}
	return err
}

func (o options) suites() []string {
	if o.takeover {
		return []string{patroniSuite}
	}
	if o.reduced && !strings.Contains(o.only, "trixie") {
		return []string{"bookworm"}
	}
	return []string{"bookworm", "trixie"}
}

// wants reports whether an optional step is selected.
func (o options) wants(st step) bool {
	if o.only != "" {
		return slices.Contains(strings.Split(o.only, ","), st.name)
	}
	return st.scope == always || st.scope == full && !o.reduced
}

// table is the summary that is printed at the end of a run.
type table struct{ rows [][3]string }

func (t *table) row(what string, took time.Duration, summary string) {
	t.rows = append(t.rows, [3]string{what, fmt.Sprintf("%.1f s", took.Seconds()), summary})
	fmt.Fprintf(os.Stderr, "%s  %-28s %7.1f s  %s\n", time.Now().UTC().Format("15:04:05"), what, took.Seconds(),
		summary)
}

func (t *table) print(w io.Writer, total time.Duration) {
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(tw, "\nstep\ttook\tresult")
	for _, r := range t.rows {
		fmt.Fprintln(tw, strings.Join(r[:], "\t"))
	}
	fmt.Fprintf(tw, "all\t%.1f s\t\n", total.Seconds())
	_ = tw.Flush()
}
