package backup

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

var (
	badFile     = regexp.MustCompile(`^((?:file missing|invalid) .+)`)
	badBackup   = regexp.MustCompile(`backup: (\S+), status: ([^,]+),`)
	noInfo      = regexp.MustCompile(`No usable .+`)
	segmentFile = regexp.MustCompile(`(?m)/([0-9A-F]{24})-[0-9a-f]{40}(?:\.\w+)?$`) // of the repository, and not half written
)

var walFile = regexp.MustCompile(`\b([0-9A-F]{24})(\.partial|\.[0-9A-F]{8}\.backup)?\b`)

// SegmentsIn returns the WAL segments that a message names, in order.
func SegmentsIn(text string) (names []string) {
	for _, m := range walFile.FindAllStringSubmatch(text, -1) {
		if m[2] == "" {
			names = append(names, m[1])
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// mostFiles is how many damaged files are named.
const mostFiles = 20

// Verify reads the report: pgBackRest ends with 0 whatever it finds.
func (p pgBackRest) Verify(ctx context.Context) ([]string, error) {
	const doing = "verify the repository"
	var files []string
	report, _, err := p.call(ctx, func(line string) {
		if m := badFile.FindStringSubmatch(line); m != nil {
			files = append(files, m[1])
		}
	}, "--output=text", "--job-retry=1", "verify") // by default a damaged file is read again after 15 s
	if err != nil {
		return nil, wrap(doing, err)
	}
	problems := noInfo.FindAllString(string(report), -1)
	for _, m := range badBackup.FindAllStringSubmatch(string(report), -1) {
		if m[2] != "valid" && m[2] != "in-progress" {
			problems = append(problems, "backup "+m[1]+" is "+m[2])
		}
	}
	if len(files) > mostFiles { // the newest segments decide what is recoverable
		slices.SortStableFunc(files, func(a, b string) int { return strings.Compare(walFile.FindString(b), walFile.FindString(a)) })
		files = append(files[:mostFiles], fmt.Sprintf("%d more files are damaged or missing", len(files)-mostFiles))
	}
	if problems = append(problems, files...); len(problems) == 0 && strings.Contains(string(report), "status: error") {
		problems = append(problems, strings.Join(strings.Fields(string(report)), " "))
	}
	return problems, nil
}

func (p pgBackRest) Segments(ctx context.Context) (names []string, err error) {
	const doing = "list the archived WAL"
	i, err := p.info(ctx)
	if err != nil {
		return nil, wrap(doing, err)
	}
	for _, repo := range i.readable() {
		list, _, err := p.withRepo(repo).call(ctx, nil, "--recurse", "repo-ls", i.archive(repo))
		if err != nil {
			return nil, wrap(doing, err)
		}
		for _, m := range segmentFile.FindAllSubmatch(list, -1) {
			names = append(names, string(m[1]))
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}
