package backup

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"matriarch/internal/util/message"
)

// firstPgBackRest has the first release of pgBackRest that supports each major version of PostgreSQL, according to its
// release notes.
var firstPgBackRest = map[int]string{15: "2.39", 16: "2.46", 17: "2.53.1", 18: "2.55.0", 19: "2.59.2"}

// CheckPgBackRestSupports returns an error unless this host's pgBackRest can back up a major version of PostgreSQL.
func CheckPgBackRestSupports(ctx context.Context, run Runner, major int) error {
	out, _, err := runProgram(ctx, run, []string{"pgbackrest", "version"}, nil, nil)
	if err != nil {
		return fmt.Errorf("could not read the version of pgBackRest: %w", err)
	}
	installed := strings.TrimSpace(strings.TrimPrefix(string(out), "pgBackRest "))
	if first := firstPgBackRest[major]; slices.Compare(parseRelease(installed), parseRelease(first)) < 0 {
		return message.Errorf("pgBackRest %s does not support PostgreSQL %d:"+
			"\nHINT: install pgBackRest %s or later on all hosts, including a repository host", installed, major, first)
	}
	return nil
}

// parseRelease returns the three numbers of a release such as 2.45, 2.53.1 or 2.60.0dev. A missing number is 0.
func parseRelease(release string) []int {
	numbers := make([]int, 3)
	for i, part := range strings.SplitN(strings.TrimSuffix(release, "dev"), ".", len(numbers)) {
		numbers[i], _ = strconv.Atoi(part)
	}
	return numbers
}
