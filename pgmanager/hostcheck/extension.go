package hostcheck

import (
	"context"
	"regexp"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/fsm/coded"
	"matriarch/internal/util/pgxutil"
)

// checkExtensions finds the extensions whose package is older than the version in the catalogs. A newer package may
// have no script for that version, and a package may have scripts beyond its default version, so both are consulted. An
// extension without a control file passes, because its functions need only their library.
func (c *Checker) checkExtensions(ctx context.Context, needs []fsm.HostNeed) (faults fsm.Conditions, err error) {
	needs = slices.DeleteFunc(slices.Clone(needs), func(n fsm.HostNeed) bool { return n.Kind != fsm.NeedExtension })
	if len(needs) == 0 {
		return nil, nil
	}
	err = c.Sessions.WithPeriodicConn(ctx, "check the packages of extensions", func(conn *pgx.Conn) error {
		defaults := map[string]string{}
		var name, version string
		rows, _ := conn.Query(ctx,
			"SELECT name::text, default_version FROM pg_available_extensions() WHERE default_version IS NOT NULL")
		_, err := pgx.ForEachRow(rows, []any{&name, &version}, func() error {
			defaults[name] = version
			return nil
		})
		if err != nil {
			return err
		}
		for _, need := range needs {
			packaged, isPackaged := defaults[need.Name]
			if !isPackaged || slices.Compare(parseNumbers(packaged), parseNumbers(need.Version)) >= 0 {
				continue
			}
			const scriptSQL = "SELECT EXISTS (SELECT FROM pg_extension_update_paths($1) WHERE source = $2)"
			var hasScript bool
			if err := conn.QueryRow(ctx, scriptSQL, need.Name, need.Version).Scan(&hasScript); err != nil {
				return err
			}
			if !hasScript {
				faults.Add(fsm.HostNeedMissing.With(coded.Database(need.Users), need.Kind, need.Name+" "+need.Version))
			}
		}
		return nil
	})
	const noPrivilege, syntaxError = "42501", "42601" // Any unusable control file causes these, even an unrelated one.
	if code := pgxutil.State(err); code == noPrivilege || code == syntaxError {
		return faults, nil
	}
	return faults, err
}

var digits = regexp.MustCompile(`\d+`)

// parseNumbers returns the numbers in an extension's version, such as 14, 0 and 1 for "14.0-1".
func parseNumbers(version string) (numbers []int) {
	for _, text := range digits.FindAllString(version, -1) {
		number, _ := strconv.Atoi(text) // An overflow gives the highest value.
		numbers = append(numbers, number)
	}
	return numbers
}
