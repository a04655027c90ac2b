package settings

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"strings"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/internal/util/pgxutil"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgformat"
)

const (
	identSetting = "ident_file"
	includeSince = 16 // the first version of PostgreSQL with include directives in pg_ident.conf
)

// loadableMaps returns the valid lines of the user's pg_ident.conf and of the cluster's ident lines, and a condition
// for each invalid line. One invalid line would make PostgreSQL keep its previous maps, including mappings that have
// since been removed. Omitting a line is safe, because a mapping can only admit clients. The caller holds a.mu.
func (a *AccessRules) loadableMaps() (lines []string, problems fsm.Conditions) {
	path := a.userIdentFile()
	content, err := a.host.ReadConfFile(path)
	if errutil.IgnoreNotExist(err) != nil {
		problems.Add(fsm.IdentFileUnreadable.With(readFailure(err)))
	}
	a.newPatterns = nil
	reader := authReader{as: a.host.Account}
	add := func(text, dir string, invalid fsm.Condition) {
		mappings, err := expandMap(&reader, text, dir)
		if err == nil && fsm.ParseAuthLine(text).IsInclude() && a.host.Tools().Version.Major() < includeSince {
			err = errors.ErrUnsupported
		}
		if err == nil {
			err = a.checkPatterns(mappings)
		}
		if err != nil { // The reason may quote the line, which is part of a file.
			problems.Add(invalid)
			return
		}
		lines = append(lines, pgformat.RebaseAuthLine(text, dir))
	}
	for _, l := range splitAuthFile(string(content)) {
		add(l.text, filepath.Dir(path), fsm.IdentLineInvalid.With(false, l.number))
	}
	for i, text := range a.files.ClusterParameters().Ident {
		add(text, a.host.RunDir, fsm.IdentLineInvalid.With(true, i+1))
	}
	return lines, problems
}

// expandMap returns the mappings that a line of pg_ident.conf stands for, or an error if one has the wrong form.
func expandMap(reader *authReader, text, dir string) ([]fsm.AuthLine, error) {
	mappings, err := reader.expandLine(text, dir)
	for _, l := range mappings {
		if len(l) < 3 || len(l[0]) > 1 || len(l[1]) > 1 || len(l[2]) > 1 {
			return nil, errors.New("a pg_ident.conf line must have three columns with one name each: map, " +
				"system user, database user")
		}
	}
	return mappings, err
}

// checkPatterns returns an error if a mapping has a regular expression that PostgreSQL has failed to compile. It queues
// the expressions that have not been tested yet in a.newPatterns.
func (a *AccessRules) checkPatterns(mappings []fsm.AuthLine) error {
	for _, pattern := range listPatterns(mappings) {
		switch compiles, known := a.patterns[pattern]; {
		case !known:
			a.newPatterns = append(a.newPatterns, pattern)
		case !compiles:
			return errInvalidPattern
		}
	}
	return nil
}

var errInvalidPattern = errors.New("invalid regular expression")

// listPatterns returns the regular expressions in the user columns of mappings.
func listPatterns(mappings []fsm.AuthLine) (patterns []string) {
	for _, l := range mappings {
		for _, name := range []string{l.Word(1), l.Word(2)} {
			if pattern, isPattern := strings.CutPrefix(name, "/"); isPattern {
				patterns = append(patterns, pattern)
			}
		}
	}
	return patterns
}

// validateMappings returns a refusal for each pg_ident.conf line that would newly fail to load if newLines replaced
// oldLines.
func validateMappings(ctx context.Context, c *pgx.Conn, h *host.Host, oldLines, newLines []string) []Change {
	expand := func(reader *authReader, text, dir string) ([]fsm.AuthLine, error) {
		mappings, formErr := expandMap(reader, text, dir)
		compiles, err := compilePatterns(ctx, c, listPatterns(mappings))
		for _, isValid := range compiles {
			if !isValid {
				return nil, errInvalidPattern
			}
		}
		return mappings, cmp.Or(formErr, err)
	}
	_, refused := checkNamedFiles(h, "pg_ident.conf", oldLines, newLines, expand)
	return refused
}

// compilePatterns reports for each regular expression whether PostgreSQL can compile it.
func compilePatterns(ctx context.Context, c *pgx.Conn, patterns []string) (map[string]bool, error) {
	const invalidExpression, invalidEncoding = "2201B", "22021"
	compiles := map[string]bool{}
	for _, pattern := range patterns {
		_, err := c.Exec(ctx, "SELECT '' ~ $1", pattern)
		if code := pgxutil.State(err); err != nil && code != invalidExpression && code != invalidEncoding {
			return nil, err
		}
		compiles[pattern] = pgxutil.State(err) != invalidExpression
	}
	return compiles, nil
}

// userIdentFile returns the path of the pg_ident.conf that PostgreSQL would read without Matriarch.
func (a *AccessRules) userIdentFile() string {
	path := filepath.Join(filepath.Dir(a.host.ConfigFile()), "pg_ident.conf")
	if own, ok := a.files.readValues(a.host.ConfigFile())[identSetting]; ok {
		path = own
	}
	return host.ResolvePath(a.host.DataDir, cmp.Or(a.host.Parameters[identSetting], path))
}
