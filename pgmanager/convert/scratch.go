package convert

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager/host"
)

// maxDumpSize is in bytes.
const maxDumpSize = 1 << 30

// rehearse copies the running server's schema into a scratch server, and converts that server as Convert would. It
// adds the result to f.
func (c *Converter) rehearse(ctx context.Context, o fsm.UpgradeOptions, facts schemaFacts, f *Findings) (err error) {
	c.scratchMu.Lock()
	defer c.scratchMu.Unlock()
	w, err := c.openWorkspace(o.To, scratchSuffix)
	if err != nil {
		return err
	}
	defer w.close()
	installUser, err := c.query(ctx, host.MaintenanceDB, installUserSQL)
	if err != nil {
		return err
	}
	w.next.Superuser = strings.Join(installUser, "")
	w.old.DataDir, w.old.Superuser = w.newDir+"-old", w.next.Superuser
	defer func() { err = errors.Join(err, c.discard(ctx, w.old.DataDir), c.discard(ctx, w.newDir)) }()
	for _, h := range []*host.Host{w.old, w.next} {
		options, err := c.ReadInitOptions(ctx, h.Tools().Version.Major())
		if err == nil {
			err = c.initDB(ctx, h, append(options, "--no-sync"))
		}
		if err != nil {
			return err
		}
	}
	if err := errors.Join(w.checkCitusVersions(ctx, facts.citusVersions), w.compareICU(ctx, facts, f)); err != nil {
		return err
	}
	if err := c.copySchema(ctx, w, o, f); err != nil {
		return err
	}
	// Debian's 15.20 gives each new column the option pg_attver, which must not fail the rehearsal alone.
	for _, database := range facts.withoutColumnOptions {
		const reset = "UPDATE pg_attribute SET attoptions = NULL WHERE attoptions IS NOT NULL AND attrelid >= 16384"
		_, _ = w.querySingleUser(ctx, w.old, database, reset, "SELECT ''") // The database may not have been copied.
	}
	began := time.Now()
	old, err := w.takeInventory(ctx)
	if err != nil {
		return err
	}
	if err := w.convert(ctx, o); err != nil {
		return err
	}
	err = c.Host.Account.Do(func() error { return f.measureDelta(ctx, w.newDir, o.To, old) })
	if err != nil {
		return fmt.Errorf("could not read the new catalogs: %w", err)
	}
	// A sync of each file takes long. A syncfs does not, and would here flush the running server's pages too.
	if syncsEachFile := w.next.SyncMethodArgs(w.newDir) != nil; syncsEachFile {
		if err := w.next.SyncDataDir(ctx, w.newDir); err != nil {
			return err
		}
	}
	f.ConversionTime = time.Since(began)
	return copyUserFiles(c.Host, w.next)
}

// byteCounter is a writer that only counts.
type byteCounter struct{ size *int64 }

func (c byteCounter) Write(p []byte) (int, error) {
	*c.size += int64(len(p))
	return len(p), nil
}

// measureDelta records the cost of writeDelta, without storing the delta.
func (f *Findings) measureDelta(ctx context.Context, dir string, major int, old inventory) error {
	began := time.Now()
	err := writeDelta(ctx, byteCounter{&f.DeltaSize}, dir, major, old)
	f.DeltaTime = time.Since(began)
	return err
}

// checkCitusVersions returns an error unless the new version's package of Citus has the given versions.
func (w *workspace) checkCitusVersions(ctx context.Context, versions []string) error {
	const sql = `SELECT default_version FROM pg_available_extensions WHERE name = 'citus'`
	installed, err := w.querySingleUser(ctx, w.next, host.MaintenanceDB, "", sql)
	for _, version := range versions {
		if err == nil && !slices.Contains(installed, version) {
			return message.Errorf("a database has Citus %s, but PostgreSQL %s has %s:"+
				"\nHINT: install the same version of Citus for both",
				version, w.next.Tools().Version, cmp.Or(strings.Join(installed, ""), "none"))
		}
	}
	return err
}

// compareICU adds a warning to f if an index uses ICU, and the two installations have different versions of it.
func (w *workspace) compareICU(ctx context.Context, facts schemaFacts, f *Findings) error {
	if len(facts.withICUIndexes) == 0 {
		return nil
	}
	const sql = `SELECT pg_collation_actual_version(oid) FROM pg_collation WHERE collname = 'und-x-icu'`
	old, oldErr := w.querySingleUser(ctx, w.old, host.MaintenanceDB, "", sql)
	next, nextErr := w.querySingleUser(ctx, w.next, host.MaintenanceDB, "", sql)
	if !slices.Equal(old, next) {
		f.warnf("the version of ICU's collations changes from %s to %s, so indexes on text may return wrong rows "+
			"until you run REINDEX in these databases: %s", old, next, message.ListAll(facts.withICUIndexes))
	}
	return errors.Join(oldErr, nextErr)
}

// copySchema gives the old scratch server the running server's roles and schemas. The scratch server has the default
// version of each extension, so it may reject an object that pg_upgrade would accept. That is only a warning.
func (c *Converter) copySchema(ctx context.Context, w *workspace, o fsm.UpgradeOptions, f *Findings) error {
	trustedOwners, err := c.query(ctx, host.MaintenanceDB,
		"SELECT rolname FROM pg_roles WHERE rolsuper OR "+strconv.FormatBool(o.TrustOwners))
	if err == nil {
		err = c.dumpSchema(ctx, w, trustedOwners)
	}
	if err != nil {
		return err
	}
	var rejections []string
	err = w.withScratchServer(ctx, w.old, func() (err error) {
		rejections, err = w.loadSchema(ctx)
		return err
	})
	if len(rejections) > 0 {
		f.warnf("the rehearsal omits a part of the schema, because %d statements failed in the copy; the first: %s",
			len(rejections), rejections[0])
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

// dumpFile is in the data directory of the old scratch server.
const dumpFile = "schema.sql"

// restrictedDump matches a dump whose first command keeps psql from running the meta-commands in a hostile name.
var restrictedDump = regexp.MustCompile(`\A(--.*\n|\n)*\\restrict `)

// dumpSchema writes the running server's roles and schemas to dumpFile. Like pg_upgrade, it runs only the new version's
// pg_dumpall, because the old installation often has no current security fixes.
func (c *Converter) dumpSchema(ctx context.Context, w *workspace, trustedOwners []string) error {
	dump := w.old.DataPath(dumpFile)
	err := c.runClient(ctx, w.next, "pg_dumpall", "--schema-only", "--no-tablespaces", "--no-subscriptions",
		"--no-role-passwords", "--no-sync", "--quote-all-identifiers", "--lock-wait-timeout=1min", "-f", dump)
	if err != nil {
		return err
	}
	text, err := c.Host.Account.ReadFile(dump, maxDumpSize)
	switch {
	case err != nil:
		return err
	case !restrictedDump.Match(text):
		return message.Errorf("pg_dumpall %s is unsafe:\nHINT: install the newest minor release",
			w.next.Tools().Version)
	case !hasOnlyTrustedCode(text, trustedOwners):
		return errors.New("the schema is not checked without --trust-owners")
	}
	// PostgreSQL 14 does not know this option of CREATE DATABASE, which is the default on both scratch servers.
	return w.old.ReplaceFile(dump, bytes.ReplaceAll(text, []byte(" LOCALE_PROVIDER = libc "), []byte(" ")))
}

// loadSchema loads dumpFile into the running old scratch server, and returns the errors of the rejected statements.
func (w *workspace) loadSchema(ctx context.Context) (rejections []string, err error) {
	var firstLine int
	harmless := []string{
		`role "` + w.old.Superuser + `" already exists`, `unrecognized configuration parameter "transaction_timeout"`,
	}
	_, err = w.next.Run(ctx, host.Command{
		Name: "psql", Env: sessionEnvironment(w.old),
		Args: []string{
			"-Xq", "--set=VERBOSITY=terse", "-h", w.dir, "-d", host.MaintenanceDB, "-o", os.DevNull,
			"-f", w.old.DataPath(dumpFile),
		},
		OnLine: func(line string) {
			if _, message, isError := strings.Cut(line, "ERROR:  "); isError && !slices.Contains(harmless, message) {
				rejections = append(rejections, message)
				if len(rejections) == 1 {
					_, _ = fmt.Sscanf(strings.TrimPrefix(line, "psql:"+w.old.DataPath(dumpFile)), ":%d", &firstLine)
				}
			}
		},
	})
	if dump, _ := w.old.Account.ReadFile(w.old.DataPath(dumpFile), maxDumpSize); firstLine > 0 {
		rejections[0] = locateInDump(string(dump), firstLine) + rejections[0]
	}
	return rejections, err
}

// locateInDump names the database and the object to which a line of a dump belongs, as pg_dumpall's comments do.
func locateInDump(dump string, number int) string {
	var database, object string
	lines := strings.SplitN(dump, "\n", number+1)
	for _, line := range lines[:min(number, len(lines))] {
		if name, ok := strings.CutPrefix(line, "-- Database "); ok {
			database, object = "database "+strings.TrimSuffix(name, " dump")+": ", ""
		} else if name, ok := strings.CutPrefix(line, "-- Name: "); ok {
			object, _, _ = strings.Cut(name, "; Owner: ")
			object += ": "
		}
	}
	return database + object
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
