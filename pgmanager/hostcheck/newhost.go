package hostcheck

import (
	"context"
	"os/exec"
	"slices"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/pgmanager/host"
)

// CheckNewHost returns the faults that a host shows without a server: missing libraries and locales, and another
// version of the GNU C library or of its C.UTF-8. Only a running server can check ICU, the versions of extensions, and
// the files of text search.
func CheckNewHost(ctx context.Context, tools host.Tools, needs []fsm.HostNeed) (faults fsm.Conditions) {
	normalize := strings.NewReplacer("UTF-8", "utf8", "utf-8", "utf8", "UTF8", "utf8", "ISO-8859-", "iso8859").Replace
	locales := readWords(ctx, "locale", "-a")
	libc := readWords(ctx, "getconf", "GNU_LIBC_VERSION") // The output is "glibc 2.36".
	for _, need := range needs {
		isLocale := need.Kind == fsm.NeedLocale
		isNeeded := func(locale string) bool { return normalize(locale) == normalize(need.Name) }
		library := strings.TrimPrefix(need.Name, "$libdir/")
		switch {
		case need.Kind == fsm.NeedLibrary && tools.MissingLibraries("", library) != nil,
			isLocale && len(locales) > 0 && !slices.ContainsFunc(locales, isNeeded):
			faults.Add(fsm.HostNeedMissing.With(coded.Database(need.Users), need.Kind, need.Name))
		case isLocale && need.Version != "" && len(libc) == 2 && libc[1] != need.Version:
			faults.Add(fsm.CollationMismatch.With(coded.Database(need.Users), coded.AsFormer(need.Version), libc[1]))
		case need.Kind == fsm.NeedSortOrder && need.Version != "":
			if order, _ := measureSortOrder(ctx); order != "" && order != need.Version {
				faults.Add(fsm.CollationMismatch.With(coded.Database(need.Users), coded.AsFormer(need.Version), order))
			}
		}
	}
	return faults
}

// readWords returns the words that a program prints, or none if the host does not have the program.
func readWords(ctx context.Context, program string, args ...string) []string {
	out, _ := exec.CommandContext(ctx, program, args...).Output()
	return strings.Fields(string(out))
}
