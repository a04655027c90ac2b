package backup

import (
	"context"
	"fmt"
	"slices"
)

// keepAll is the largest value of pgBackRest's retention options.
const keepAll = 9999999

// Expire removes the backups one by one. It overrides every retention option of pgBackRest's configuration, because
// pgBackRest would count backups that cannot be restored.
func (p pgBackRest) Expire(ctx context.Context, labels []string, oldestKept string) error {
	i, err := p.info(ctx)
	if err != nil {
		return wrap("expire backups", err)
	}
	if p.repo == 0 {
		p.repo = i.Repo[0].Key
	}
	var full, expired []string
	for _, b := range i.Backup {
		if b.Database.Repo != p.repo {
			continue
		}
		if b.Type == "full" {
			full = append(full, b.Label)
		}
		if slices.Contains(labels, b.Label) || b.Type == "full" && b.Label < oldestKept { // Labels sort by time.
			expired = append(expired, b.Label)
		}
	}
	option := fmt.Sprintf("repo%d-retention-", p.repo)
	for _, label := range expired {
		full = slices.DeleteFunc(full, func(l string) bool { return l == label })
		_, _, err := p.call(ctx, nil, "--set="+label, "--reset-"+option+"diff",
			"--"+option+"full-type=count", fmt.Sprintf("--%sfull=%d", option, keepAll),
			"--"+option+"archive-type=full", fmt.Sprintf("--%sarchive=%d", option, len(full)), // WAL of all that remain
			"expire")
		if err != nil {
			return wrap("expire backup "+label, err)
		}
	}
	return nil
}
