package convert

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"matriarch/fsm"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
)

// maxSchemaErrors limits the reported errors of a scratch server. Later errors mostly follow from the first ones.
const maxSchemaErrors = 20

// maxDumpSize is in bytes.
const maxDumpSize = 1 << 30

// checkWithScratchServers copies the running server's schema to a scratch server of each version. The old copy is for
// pg_upgrade --check, which would refuse a busy Citus server because of its prepared transactions. The new copy shows
// the incompatible objects that this check misses.
func (c *Converter) checkWithScratchServers(
	ctx context.Context, o fsm.UpgradeOptions, citusVersions []string,
) (errs []error) {
	c.scratchMu.Lock()
	defer c.scratchMu.Unlock()
	w, err := c.openWorkspace(o.To, scratchSuffix)
	if err != nil {
		return []error{err}
	}
	defer w.close()
	if err := w.setInstallUser(c.query(ctx, host.MaintenanceDB, installUserSQL)); err != nil {
		return []error{err}
	}
	trustedOwners, err := c.query(ctx, host.MaintenanceDB,
		"SELECT rolname FROM pg_roles WHERE rolsuper OR "+strconv.FormatBool(o.TrustOwners))
	if err != nil {
		return []error{err}
	}
	w.old.DataDir, w.old.Superuser = w.newDir+"-old", w.next.Superuser
	defer func() { errs = append(errs, c.discard(ctx, w.newDir+"-old"), c.discard(ctx, w.newDir)) }()
	for _, h := range []*host.Host{w.old, w.next} {
		options, err := c.ReadInitOptions(ctx, h.Tools().Version.Major())
		if err == nil {
			err = c.initDB(ctx, h, append(options, "--no-sync"))
		}
		if err != nil {
			return []error{err}
		}
	}
	if err := c.dumpSchema(ctx, w, trustedOwners); err != nil {
		return []error{err}
	}
	err = w.withScratchServer(ctx, w.old, func() error { return w.loadSchema(ctx, w.old, func(string) {}) })
	if err != nil {
		return []error{err}
	}
	errs = append(errs, w.checkWithPgUpgrade(ctx))
	err = w.withScratchServer(ctx, w.next, func() error {
		errs = append(errs, w.checkCitusVersions(ctx, citusVersions))
		return w.loadSchema(ctx, w.next, func(message string) {
			errs = append(errs, fmt.Errorf("PostgreSQL %d rejects a role or a part of the schema: %s", o.To, message))
		})
	})
	return append(errs, err, copyUserFiles(c.Host, w.next))
}

// checkCitusVersions returns an error unless the running scratch server's package of Citus has the given versions.
func (w *workspace) checkCitusVersions(ctx context.Context, versions []string) error {
	const sql = `SELECT default_version FROM pg_available_extensions WHERE name = 'citus'`
	installed, err := w.runPsql(ctx, w.next, nil, "-Atc", sql)
	for _, version := range versions {
		if err == nil && version != installed {
			return fmt.Errorf("a database has Citus %s, but PostgreSQL %s has %s: install the same version of Citus "+
				"for both", version, w.next.Tools().Version, cmp.Or(installed, "none"))
		}
	}
	return err
}

// checkWithPgUpgrade runs pg_upgrade --check. The error includes the lists of objects to which its message refers.
func (w *workspace) checkWithPgUpgrade(ctx context.Context) error {
	err := w.runPgUpgrade(ctx, "--check")
	if err == nil {
		return nil
	}
	var reports []string
	_ = w.old.Account.Do(func() (err error) { // The message is useful without the lists.
		reports, err = fs.Glob(os.DirFS(w.newDir), reportDir+"/*/*.txt")
		return err
	})
	for _, report := range reports {
		content, _ := w.old.ReadConfFile(filepath.Join(w.newDir, report))
		objects := strings.Join(strings.Fields(string(content)), " ")
		err = fmt.Errorf("%w; %s says: %.2000s", err, filepath.Base(report), objects)
	}
	return err
}

// withScratchServer starts a server in the data directory of h, calls use, and shuts the server down cleanly.
func (w *workspace) withScratchServer(ctx context.Context, h *host.Host, use func() error) error {
	ctx, stop := context.WithCancelCause(ctx)
	exited := make(chan struct{})
	defer func() { stop(nil); <-exited }()
	go func() {
		defer close(exited)
		_, err := h.Run(ctx, host.Command{
			Name: "postgres", Env: host.ServerVariables(),
			Args: []string{"-D", h.DataDir, "-F", "--config_file=" + w.configFile(), "--log_min_messages=fatal"},
		})
		stop(cmp.Or(err, errors.New("it has exited")))
	}()
	err := poll.Until(ctx, poll.Interval, func() (bool, error) {
		pidFile, _ := h.Postmaster.ReadPidFile(h.DataDir) // The file appears during the start.
		return pidFile.Status == "ready", nil
	})
	if err != nil {
		return fmt.Errorf("could not start a scratch server: %w", context.Cause(ctx))
	}
	return use()
}

func (w *workspace) runPsql(ctx context.Context, h *host.Host, onError func(string), args ...string) (string, error) {
	out, err := w.next.Run(ctx, host.Command{
		Name: "psql", Env: sessionEnvironment(h), OnLine: onError,
		Args: append([]string{"-Xq", "--set=VERBOSITY=terse", "-h", w.dir, "-d", host.MaintenanceDB}, args...),
	})
	return strings.TrimSpace(string(out)), err
}

// dumpFile is in the data directory of the old scratch server.
const dumpFile = "schema.sql"

// restrictedDump matches a dump whose first command keeps psql from running the meta-commands in a hostile name.
var restrictedDump = regexp.MustCompile(`\A(--.*\n|\n)*\\restrict `)

// dumpSchema writes the running server's roles and schemas to dumpFile. Like pg_upgrade, it runs only the new version's
// pg_dumpall, because the old installation often has no current security fixes.
func (c *Converter) dumpSchema(ctx context.Context, w *workspace, trustedOwners []string) error {
	dump := w.old.DataPath(dumpFile)
	err := c.runClient(ctx, w.next, "pg_dumpall", "--schema-only", "--no-tablespaces", "--no-subscriptions",
		"--no-role-passwords", "--no-sync", "--quote-all-identifiers", "-f", dump)
	if err != nil {
		return err
	}
	text, err := c.Host.Account.ReadFile(dump, maxDumpSize)
	switch {
	case err != nil:
		return err
	case !restrictedDump.Match(text):
		return fmt.Errorf("pg_dumpall %s is unsafe: install the newest minor release", w.next.Tools().Version)
	case !hasOnlyTrustedCode(text, trustedOwners):
		return errors.New("the schema is not checked without --trust-owners")
	}
	// PostgreSQL 14 does not know this option of CREATE DATABASE, which is the default on both scratch servers.
	return w.old.ReplaceFile(dump, bytes.ReplaceAll(text, []byte(" LOCALE_PROVIDER = libc "), []byte(" ")))
}

// loadSchema loads dumpFile into the running scratch server. It calls onRejection with each distinct error message of
// that server.
func (w *workspace) loadSchema(ctx context.Context, scratch *host.Host, onRejection func(string)) error {
	seen := map[string]bool{`role "` + scratch.Superuser + `" already exists`: true}
	_, err := w.runPsql(ctx, scratch, func(line string) {
		_, message, isError := strings.Cut(line, "ERROR:  ")
		if isError && !seen[message] && len(seen) <= maxSchemaErrors {
			seen[message] = true
			onRejection(message)
		}
	}, "-o", os.DevNull, "-f", w.old.DataPath(dumpFile))
	return err
}

// codeHeader matches the line that pg_dump writes before each function or domain. The submatch is the text after the
// first label of an owner, so a name that imitates that label can only cause a refusal.
var codeHeader = regexp.MustCompile(`-- Name: .*?; Type: (?:FUNCTION|PROCEDURE|AGGREGATE|DOMAIN); .*?; Owner: (.*)`)

// hasOnlyTrustedCode reports whether all functions and domains in a dump have one of the owners. The catalog cannot
// answer that, because a role could create a function just before the dump, and drop it afterwards.
func hasOnlyTrustedCode(dump []byte, owners []string) bool {
	return !slices.ContainsFunc(codeHeader.FindAllSubmatch(dump, -1), func(match [][]byte) bool {
		return !slices.Contains(owners, string(match[1]))
	})
}
