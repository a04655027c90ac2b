package settings

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"matriarch/fsm"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/host"
)

// These limits apply to all files that the lines of one pg_hba.conf or pg_ident.conf name, taken together.
const (
	maxAuthBytes = 4 << 20
	authFileCost = 1 << 10 // bytes charged for opening a file, which bounds the number of files
	maxAuthDepth = 10      // PostgreSQL's CONF_FILE_MAX_DEPTH
)

// authReader reads the files that pg_hba.conf and pg_ident.conf refer to, with the permissions of PostgreSQL's account.
// It checks them before PostgreSQL does, because PostgreSQL would block forever on a FIFO and read a device without
// end.
type authReader struct {
	as   osuser.Account
	used int64    // bytes read so far
	read []string // paths opened so far
}

// numberedLine is a line of a file, with its continuations.
type numberedLine struct {
	number int
	text   string
}

// splitAuthFile returns the lines of a pg_hba.conf or pg_ident.conf, except blank lines and comments.
func splitAuthFile(content string) []numberedLine {
	var lines []numberedLine
	var joined strings.Builder
	number, first := 0, 1
	for text := range strings.SplitSeq(content+"\n", "\n") {
		number++
		text, continued := strings.CutSuffix(strings.TrimRight(text, "\r"), `\`)
		joined.WriteString(text)
		if continued {
			continue
		}
		if len(fsm.ParseAuthLine(joined.String())) > 0 {
			lines = append(lines, numberedLine{first, joined.String()})
		}
		joined.Reset()
		first = number + 1
	}
	return lines
}

// expandLine expands one line of pg_hba.conf or pg_ident.conf as PostgreSQL does. It replaces each @file by the file's
// tokens, and an include directive by the file's lines. Relative paths are resolved against dir. Errors never quote an
// option or a file's contents, which may be secret.
func (r *authReader) expandLine(text, dir string) ([]fsm.AuthLine, error) {
	if err := fsm.CheckOneAuthLine(text); err != nil {
		return nil, err
	}
	return r.expand(fsm.ParseAuthLine(text), dir, 0)
}

func (r *authReader) expand(line fsm.AuthLine, dir string, depth int) ([]fsm.AuthLine, error) {
	if len(line) == 0 {
		return nil, nil
	}
	expanded := make(fsm.AuthLine, len(line))
	for i, field := range line {
		for _, token := range field {
			if token.File() == "" {
				expanded[i] = append(expanded[i], token)
				continue
			}
			lines, err := r.readFile(host.ResolvePath(dir, token.File()), depth)
			if err != nil && i >= len(fsm.ParseAuthLine(line.WithoutOptions())) { // The path may be part of a password.
				return nil, errors.New("an authentication option refers to an @file that cannot be used")
			}
			if err != nil {
				return nil, err
			}
			expanded[i] = append(expanded[i], slices.Concat(slices.Concat(lines...)...)...)
		}
		if len(expanded[i]) == 0 { // PostgreSQL would take the next column for this one.
			return nil, errors.New("a column is empty, because the @file that it refers to contains no names")
		}
	}
	if !expanded.IsInclude() {
		return []fsm.AuthLine{expanded}, nil
	}
	lines, err := r.include(expanded.Word(0), host.ResolvePath(dir, expanded.Word(1)), depth)
	if err != nil && expanded.String() != line.String() { // The path comes from a file.
		err = errors.New("an included file cannot be read")
	}
	return lines, err
}

// include returns the lines that an include directive stands for.
func (r *authReader) include(directive, path string, depth int) ([]fsm.AuthLine, error) {
	if directive != "include_dir" {
		lines, err := r.readFile(path, depth)
		if directive == "include_if_exists" && errors.Is(err, fs.ErrNotExist) {
			return nil, nil
		}
		return lines, err
	}
	r.used += authFileCost
	if st, err := r.as.Stat(path); err != nil || !st.IsDir() || r.used > maxAuthBytes {
		return nil, fmt.Errorf("could not read directory %q", path)
	}
	entries, err := r.as.ReadDir(path)
	if err != nil {
		return nil, fmt.Errorf("could not read directory %q: %w", path, readFailure(err))
	}
	var all []fsm.AuthLine
	for _, e := range entries {
		if e.IsDir() || strings.HasPrefix(e.Name(), ".") || !strings.HasSuffix(e.Name(), ".conf") {
			continue
		}
		lines, err := r.readFile(filepath.Join(path, e.Name()), depth)
		if err != nil {
			return nil, err
		}
		all = append(all, lines...)
	}
	return all, nil
}

// readFile returns the expanded lines of a file.
func (r *authReader) readFile(path string, depth int) ([]fsm.AuthLine, error) {
	r.used += authFileCost
	if depth >= maxAuthDepth || r.used > maxAuthBytes {
		return nil, fmt.Errorf("could not read file %q: too many files", path)
	}
	r.read = append(r.read, filepath.Clean(path))
	content, err := r.as.ReadFile(path, maxAuthBytes-r.used)
	if err != nil {
		return nil, fmt.Errorf("could not read file %q: %w", path, readFailure(err))
	}
	r.used += int64(len(content))
	if slices.Contains(content, 0) { // PostgreSQL would read other lines than this function does.
		return nil, fmt.Errorf("file %q is not a text file", path)
	}
	var all []fsm.AuthLine
	for _, l := range splitAuthFile(string(content)) {
		lines, err := r.expand(fsm.ParseAuthLine(l.text), filepath.Dir(path), depth+1)
		if err != nil { // The error would quote a path that is part of this file's contents.
			return nil, fmt.Errorf("line %d of file %q refers to a file that cannot be used", l.number, path)
		}
		all = append(all, lines...)
	}
	return all, nil
}

// readFailure returns the reason that a file could not be read, without the path.
func readFailure(err error) error {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno
	}
	if errors.Is(err, osuser.ErrTooLarge) {
		return fmt.Errorf("the files that access rules refer to exceed the total limit of %d MB", maxAuthBytes>>20)
	}
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return pathErr.Err
	}
	return err
}
