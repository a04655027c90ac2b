package convert

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"

	"matriarch/pgmanager/host"
)

// runPgUpgrade runs pg_upgrade --link, and leaves it to the caller to sync the new directory. The error names the
// objects that pg_upgrade has rejected.
func (w *workspace) runPgUpgrade(ctx context.Context) error {
	options := "-c config_file=" + w.configFile() + " -c logging_collector=off"
	command := host.Command{
		Args: []string{
			"--link", "--no-sync", "--username=" + w.next.Superuser, "--socketdir=" + w.dir,
			"--jobs=" + strconv.Itoa(runtime.NumCPU()),
			"--old-bindir=" + w.old.Tools().Dir, "--old-datadir=" + w.old.DataDir, "--old-options=" + options,
			"--new-bindir=" + w.next.Tools().Dir, "--new-datadir=" + w.newDir, "--new-options=" + options,
		},
		Env: append(host.ServerVariables(), sessionEnvironment(w.old)...), Dir: w.dir, CancelSignal: syscall.SIGKILL,
	}
	// pg_upgrade starts and stops both servers with pg_ctl, which by default gives up after a minute.
	command.Env = append(command.Env, "PGCTLTIMEOUT=3600")
	tail := &host.TailWriter{}
	out, err := w.next.Execute(ctx, w.next.Tools().Path("pg_upgrade"), command, host.CancelGrace, tail)
	if err == nil {
		return nil
	}
	if failures := w.summarizeReports("*/log/*.log", describeFailedStatement); failures != "" {
		return fmt.Errorf("pg_upgrade could not restore the schema: %s", failures)
	}
	text := strings.Join(strings.Fields(uselessOutput.ReplaceAllString(string(out), "")), " ")
	objects := w.summarizeReports("*/*.txt", func(list string) string { return list })
	if objects != "" {
		text, _, _ = strings.Cut(text, "A list of ")
		return fmt.Errorf("pg_upgrade refuses these objects: %s. %s", objects, strings.TrimSpace(text))
	}
	return fmt.Errorf("pg_upgrade: %w: %s", err, strings.TrimSpace(tail.String()+" "+text))
}

// uselessOutput matches the lines of pg_upgrade that report progress, or name reports, whose paths do not last.
var uselessOutput = regexp.MustCompile(`(?m)^(.* ok|-+|Performing .*|Failure, exiting|.*` + reportDir + `.*)$`)

// summarizeReports applies describe to each of pg_upgrade's files that matches pattern, and joins the results in one
// line of limited length. It skips files that it cannot read.
func (w *workspace) summarizeReports(pattern string, describe func(content string) string) string {
	const maxLength = 2000
	var reports, words []string
	_ = w.old.Account.Do(func() (err error) {
		reports, err = fs.Glob(os.DirFS(w.newDir), reportDir+"/"+pattern)
		return err
	})
	for _, report := range reports {
		content, _ := w.old.Account.ReadFile(filepath.Join(w.newDir, report), maxDumpSize)
		words = append(words, strings.Fields(describe(string(content)))...)
	}
	return fmt.Sprintf("%.*s", maxLength, strings.Join(words, " "))
}

// These expressions match the logs that pg_upgrade keeps of pg_restore, which restores one database, and of psql, which
// restores the roles. They do not capture the failed statement, because it may contain a password.
var (
	restoredDatabase = regexp.MustCompile(`pg_restore: (?:creating DATABASE|connecting to new database) (".*")`)
	restoreFailure   = regexp.MustCompile(`from TOC entry \d+; \d+ \d+ (.*) \S*\n.*ERROR:  (.*)`)
	roleFailure      = regexp.MustCompile(`(?m)^(?:ALTER|CREATE) (ROLE ".*?") .*\npsql:.*ERROR:  (.*)`)
	otherFailure     = regexp.MustCompile(`(?m)^(psql|pg_dump|pg_restore):.*ERROR:  (.*)`)
)

// describeFailedStatement returns the object and the error of the statement that has failed in one of pg_upgrade's
// logs, or "" if there is none.
func describeFailedStatement(log string) string {
	for _, failure := range []*regexp.Regexp{restoreFailure, roleFailure, otherFailure} {
		match := failure.FindStringSubmatch(log)
		if match == nil {
			continue
		}
		if database := restoredDatabase.FindStringSubmatch(log); database != nil {
			match[1] = "database " + database[1] + ", " + match[1]
		}
		return match[1] + ": " + match[2] + "."
	}
	return ""
}
