package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"matriarch/internal/util/limit"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
	"matriarch/pgmanager/pgformat"
)

// ErrNoPostgres means that no usable PostgreSQL is installed.
var ErrNoPostgres = errors.New("no usable PostgreSQL installation found")

// Tools locates PostgreSQL's programs. All come from one directory, because client programs such as pg_rewind must have
// the server's version.
type Tools struct {
	Dir     string
	Version pgformat.Version
}

// Path returns the full path of one program.
func (t Tools) Path(name string) string { return filepath.Join(t.Dir, name) }

// RequiredPrograms lists the PostgreSQL programs that a bin directory must contain for Matriarch to use it.
var RequiredPrograms = []string{"postgres", "initdb", "pg_basebackup", "pg_rewind", "pg_controldata"}

var searchPatterns = []string{"/usr/lib/postgresql/*/bin", "/usr/pgsql-*/bin"}

// libraryItem matches one item of a list of libraries. An item in double quotes may contain commas.
var libraryItem = regexp.MustCompile(`"(?:[^"]|"")*"|[^,\s][^,]*`)

// SplitLibraries returns the names in the value of shared_preload_libraries or of a similar parameter.
func SplitLibraries(libraries string) (names []string) {
	for _, item := range libraryItem.FindAllString(libraries, -1) {
		names = append(names, strings.Trim(strings.TrimSpace(item), `"`))
	}
	return names
}

// MissingLibraries parses the value of shared_preload_libraries or of a similar parameter, and returns the libraries
// that are certainly not in $libdir. It skips names with a directory, and returns nil if $libdir is unknown. The caller
// must check that dynamic_library_path has no other directory.
func (t Tools) MissingLibraries(parameter, libraries string) (missing []string) {
	dir := t.LibraryDir()
	if dir == "" {
		return nil
	}
	if parameter == "local_preload_libraries" {
		dir = filepath.Join(dir, "plugins")
	}
	mayExist := func(file string) bool {
		st, err := os.Stat(filepath.Join(dir, file))
		return !errors.Is(err, fs.ErrNotExist) && (err != nil || !st.IsDir())
	}
	for _, name := range SplitLibraries(libraries) {
		if name != "" && !strings.ContainsAny(name, `/"`) && !mayExist(name) && !mayExist(name+".so") {
			missing = append(missing, name)
		}
	}
	return missing
}

// IsCitusMissing reports whether the library of Citus is certainly not installed.
func (t Tools) IsCitusMissing() bool {
	return len(t.MissingLibraries("shared_preload_libraries", "citus")) > 0
}

// LibraryDir returns the server's $libdir, or "" if that directory is not beside the programs.
func (t Tools) LibraryDir() string {
	for _, dir := range []string{"lib", filepath.Join("lib", "postgresql")} {
		dir = filepath.Join(filepath.Dir(t.Dir), dir)
		if _, err := os.Stat(filepath.Join(dir, "plpgsql.so")); err == nil {
			return dir
		}
	}
	return ""
}

// FindTools returns PostgreSQL's programs in binDir. If binDir is empty, it returns the newest tested version in the
// distribution's usual directories and in PATH. The error names the package to install.
func FindTools(binDir string) (Tools, error) {
	return findToolsFor(accountToInspect(binDir), binDir, 0)
}

// FindUnusualDir returns the directory of the programs for a data directory, which may be empty, if only the caller's
// PATH leads to them. It returns "" if they are in one of the distribution's directories, or are missing.
func FindUnusualDir(dataDir string) string {
	h := &Host{Account: accountToInspect(dataDir)}
	t, _ := findToolsFor(h.Account, "", h.ReadMajorVersion(dataDir))
	for _, pattern := range searchPatterns {
		if isUsual, _ := filepath.Match(pattern, t.Dir); isUsual {
			return ""
		}
	}
	return t.Dir
}

// ListVersions returns the major versions that a node with the given binDir can run.
func ListVersions(binDir string) (majors []int) {
	for major := pgformat.OldestMajor; major <= pgformat.NewestMajor; major++ {
		if _, err := findToolsFor(accountToInspect(binDir), binDir, major); err == nil {
			majors = append(majors, major)
		}
	}
	return majors
}

// installedProgram caches the version of the program postgres, with its file information.
type installedProgram struct {
	file    fs.FileInfo
	version pgformat.Version
}

// ReadInstalledVersion returns the version that the server's next start would run, or 0 if that is unknown. It runs the
// program only if its file has changed.
func (h *Host) ReadInstalledVersion() pgformat.Version {
	tools := h.Tools()
	file, err := h.Account.Stat(tools.Path("postgres"))
	if err != nil {
		return 0
	}
	last := h.installed.Load()
	if last != nil && os.SameFile(last.file, file) && last.file.ModTime().Equal(file.ModTime()) {
		return last.version
	}
	tools, err = inspectTools(h.Account, tools.Dir)
	if err != nil {
		return 0
	}
	h.installed.Store(&installedProgram{file, tools.Version})
	return tools.Version
}

func accountToInspect(binDir string) osuser.Account {
	as, err := AccountFor("", binDir)
	if err != nil { // The account may not exist yet, and printing a version needs no rights.
		return osuser.Nobody()
	}
	return as
}

// findToolsFor finds the programs of one major version, or the newest if major is 0. It looks beyond a binDir
// that has another version or was removed, because a major upgrade does not change the configuration file.
func findToolsFor(osAccount osuser.Account, binDir string, major int) (Tools, error) {
	if binDir == "" {
		return searchTools(osAccount, searchPatterns, os.Getenv("PATH"), major)
	}
	t, err := inspectTools(osAccount, binDir)
	if major == 0 || t.Version.Major() == major {
		return t, err
	}
	t, searchErr := searchTools(osAccount, append([]string{binDir}, searchPatterns...), os.Getenv("PATH"), major)
	if searchErr != nil {
		return t, cmp.Or(err, searchErr)
	}
	return t, nil
}

func searchTools(as osuser.Account, places []string, path string, major int) (Tools, error) {
	var dirs []string
	for _, p := range places {
		found, _ := filepath.Glob(p)
		dirs = append(dirs, found...)
	}
	dirs = append(dirs, filepath.SplitList(path)...)
	var best Tools
	var reasons []string
	for _, d := range dirs {
		if _, err := as.Stat(filepath.Join(d, "postgres")); err != nil {
			continue
		}
		t, err := inspectTools(as, d)
		switch {
		case err != nil:
			reasons = append(reasons, err.Error())
		case major != 0 && t.Version.Major() != major:
			reasons = append(reasons, fmt.Sprintf("%s contains version %s, not %d", d, t.Version, major))
		case major == 0 && t.Version.Major() > pgformat.NewestTestedMajor:
			reasons = append(reasons, fmt.Sprintf("%s contains the untested version %s, which needs --pg-bin", d,
				t.Version))
		case t.Version > best.Version:
			best = t
		}
	}
	if best.Dir != "" {
		return best, nil
	}
	want := fmt.Sprintf("%d to %d", pgformat.OldestMajor, pgformat.NewestTestedMajor)
	example := pgformat.NewestTestedMajor - 1
	if major != 0 {
		want, example = fmt.Sprint(major), major
	}
	var rejected strings.Builder
	for _, reason := range reasons {
		rejected.WriteString("; " + reason)
	}
	return Tools{}, message.Errorf("%w:"+
		"\nDETAIL: searched for version %s in %s and PATH%s;"+
		"\nHINT: install PostgreSQL (Debian, Ubuntu: apt-get install postgresql-%d; RHEL, Fedora: dnf install "+
		"postgresql%d-server), or add its binary directory to the agent's PATH and to that of this command "+
		"(bootstrap and join also accept --pg-bin)",
		ErrNoPostgres, want, strings.Join(places, ", "), rejected.String(), example, example)
}

// inspectTools checks that a directory holds all required programs in a supported version. It runs "postgres --version"
// as osAccount and not as root, because that account may control the program.
func inspectTools(osAccount osuser.Account, dir string) (Tools, error) {
	missing := slices.DeleteFunc(slices.Clone(RequiredPrograms), func(n string) bool {
		st, err := osAccount.Stat(filepath.Join(dir, n))
		return err == nil && st.Mode().IsRegular() && st.Mode()&0o111 != 0
	})
	if len(missing) > 0 {
		return Tools{}, message.Errorf("%w: %s does not contain %s;"+
			"\nHINT: install the server package of the same version, or specify another directory with --pg-bin",
			ErrNoPostgres, dir, strings.Join(missing, ", "))
	}
	//nolint:forbidigo // The program only prints its version.
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(dir, "postgres"), "--version")
	cmd.Dir = "/"
	cmd.Env = osAccount.Environment()
	cmd.SysProcAttr = osAccount.ProcessAttributes()
	out, err := limit.CommandOutput(cmd, 1)
	if err != nil {
		return Tools{}, fmt.Errorf("could not get the version of %s: %w", filepath.Join(dir, "postgres"), err)
	}
	v, err := pgformat.ParseVersion(strings.TrimSpace(string(out)))
	if err != nil {
		return Tools{}, err
	}
	if !v.Supported() {
		return Tools{}, fmt.Errorf("%w: %s contains version %s, but only versions %d to %d are supported",
			ErrNoPostgres, dir, v, pgformat.OldestMajor, pgformat.NewestMajor)
	}
	return Tools{Dir: dir, Version: v}, nil
}
