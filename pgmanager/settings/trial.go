package settings

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// reloadable matches the settings for which a bad value survives a reload but makes the next start fail. For instance,
// a running server keeps its previous TLS settings and only logs the error.
const reloadable = `^(ssl.*|m(ax|in)_wal_size|wal_consistency_checking)$`

var isReloadable = regexp.MustCompile(reloadable)

// passedConfiguration matches the errors of a trial start that has accepted its configuration and then finds no data.
var passedConfiguration = regexp.MustCompile(`"pg_wal"|startup process`)

// dropUnneededFallbacks shrinks the map fallback, which holds the last working parameter values for a retry after a
// failed start. These values go on the command line, where they would block later reloads. The function therefore
// deletes each reloadable parameter from the map, unless a test start shows that the parameter's value in the
// configuration files is a cause of the failure.
func dropUnneededFallbacks(ctx context.Context, h *host.Host, fallback, files map[string]string) {
	conf := maps.Clone(files)
	maps.DeleteFunc(conf, func(name, _ string) bool { return !isReloadable.MatchString(name) })
	why, err := trialStart(ctx, h, conf)
	for _, name := range slices.Sorted(maps.Keys(fallback)) {
		if !isReloadable.MatchString(name) {
			continue
		}
		if err == nil && why != "" {
			with := maps.Clone(conf)
			with[name] = fallback[name]
			if other, err := trialStart(ctx, h, with); err == nil && other != why {
				conf, why = with, other
				continue
			}
		}
		delete(fallback, name)
	}
	if err != nil {
		h.Log.Warn("could not test the new parameter values before starting PostgreSQL", "error", err)
	}
}

// trialStart tests parameter values by starting a temporary PostgreSQL server that has no data. It returns PostgreSQL's
// error message if the values prevent the start, and "" otherwise.
func trialStart(ctx context.Context, h *host.Host, settings map[string]string) (why string, err error) {
	err = runTrialServer(ctx, h, settings, nil, nil)
	if err == nil || ctx.Err() != nil || passedConfiguration.MatchString(err.Error()) {
		return "", ctx.Err()
	}
	match := fatalMessage.FindStringSubmatch(err.Error())
	if match == nil {
		return "", err
	}
	return strings.TrimSpace(match[1]), nil
}

var fatalMessage = regexp.MustCompile(`FATAL: +([^;]+)`)

// runTrialServer starts a temporary PostgreSQL server with the given parameters and pg_hba.conf lines. The server's
// data directory has no data or WAL, so the start always fails. The returned error shows whether the server failed on
// its configuration or only later.
func runTrialServer(
	ctx context.Context, h *host.Host, settings map[string]string, hba []string, onLine func(string),
) error {
	return withTrialDirectory(h, settings, hba, func(dir string) error {
		args := []string{"-D", dir}
		for _, s := range []string{
			"listen_addresses=", "unix_socket_directories=.", "shared_buffers=128kB", "huge_pages=off", "lc_messages=C",
			"log_destination=stderr", "log_min_messages=log", "log_line_prefix=",
		} {
			args = append(args, "-c", s)
		}
		_, err := h.Run(ctx, host.Command{Name: "postgres", Args: args, OnLine: onLine, QuotesValues: true})
		return err
	})
}

// withTrialDirectory calls use with a temporary data directory that has the given parameters and pg_hba.conf lines and
// the server's control file, but no data.
func withTrialDirectory(h *host.Host, settings map[string]string, hba []string, use func(string) error) (err error) {
	// PostgreSQL's defaults, in the data directory
	all := map[string]string{"ssl_cert_file": "server.crt", "ssl_key_file": "server.key"}
	// PostgreSQL requires room for two WAL segments, and a segment has up to 1 GB.
	all["min_wal_size"], all["max_wal_size"] = "2GB", "2GB"
	maps.Copy(all, settings)
	var conf strings.Builder
	for _, name := range slices.Sorted(maps.Keys(all)) {
		value := all[name]
		if strings.HasPrefix(name, "ssl_") && (strings.HasSuffix(name, "_file") || strings.HasSuffix(name, "_dir")) &&
			value != "" && !filepath.IsAbs(value) {
			value = h.DataPath(value)
		}
		fmt.Fprintf(&conf, "%s = %s\n", name, pgformat.QuoteSetting(value))
	}
	rules := strings.Join(append(slices.Clone(hba), rejectAll), "\n") + "\n"
	files := map[string][]byte{
		"postgresql.conf": []byte(conf.String()), "pg_hba.conf": []byte(rules), "pg_ident.conf": nil,
	}
	for _, name := range []string{"PG_VERSION", "global/pg_control"} {
		files[name], err = h.ReadSmallFile(h.DataPath(name))
		if err != nil {
			return err
		}
	}
	entries, err := h.Account.ReadDir(h.DataDir)
	if err != nil {
		return err
	}
	var dir string
	defer func() { err = errors.Join(err, h.RemoveAll(dir)) }()
	err = h.Account.Do(func() error {
		dir, err = os.MkdirTemp(h.SocketDir, ".matriarch-trial-")
		if err != nil {
			return err
		}
		err := os.Mkdir(filepath.Join(dir, "global"), 0o700)
		for _, f := range entries {
			if strings.HasPrefix(f.Name(), "pg_") && f.IsDir() && f.Name() != "pg_wal" {
				err = errors.Join(err, os.Mkdir(filepath.Join(dir, f.Name()), 0o700))
			}
		}
		for name, b := range files {
			err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), b, 0o600))
		}
		return err
	})
	if err != nil {
		return err
	}
	return use(dir)
}

// tryParameter validates one setting with postgres -C. It returns PostgreSQL's reason if the setting is refused, and ""
// otherwise.
func tryParameter(ctx context.Context, h *host.Host, name, value string) (refused string, err error) {
	file := filepath.Join(h.RunDir, "trial.conf")
	if err := h.WriteRunFile(file, fmt.Appendf(nil, "%s = %s\n", name, pgformat.QuoteSetting(value)),
		host.PostgresReadable); err != nil {
		return "", err
	}
	defer func() { _ = host.RemoveRunFile(file) }()
	args := []string{"-D", h.DataDir, "-c", "config_file=" + file, "-c", "lc_messages=C", "-C", "port"}
	_, err = h.Run(ctx, host.Command{Name: "postgres", Args: args, QuotesValues: true})
	if err == nil || ctx.Err() != nil {
		return "", err
	}
	match := refusalMessage.FindStringSubmatch(err.Error())
	if match == nil {
		return "", err
	}
	why, _, _ := strings.Cut(match[1], " in file ")
	return cmp.Or(strings.TrimSpace(why), err.Error()), nil
}

// refusalMessage matches PostgreSQL's message about a refused line. The first sentence gives the reason.
var refusalMessage = regexp.MustCompile(`(?:LOG|FATAL|ERROR): +([^;]+)`)
