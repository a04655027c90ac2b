package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"matriarch/fsm"
	"matriarch/internal/util/message"
)

// stanzaInfo is the JSON output of "pgbackrest info" for one stanza.
type stanzaInfo struct {
	Name string
	Repo []struct {
		Key    int
		Status struct {
			Code    int
			Message string
		}
	}
	DB []struct { // one entry for each repository, and another after each pg_upgrade
		database
		Version  string
		SystemID uint64 `json:"system-id"`
	}
	Backup []struct {
		Label, Type  string
		Database     database
		Error        bool
		ErrorList    []string `json:"error-list"` // The files with bad pages are listed only with --set.
		Archive, LSN struct{ Start, Stop string }
		Timestamp    struct{ Start, Stop int64 }
		Info         struct {
			Size       int64
			Repository struct{ Delta int64 }
		}
	}
}

type database struct {
	ID   int
	Repo int `json:"repo-key"`
}

// These status codes of a repository mean that pgBackRest has read the stanza; see its src/command/info/info.c.
const statusOK, statusNoBackup = 0, 2

// statusNoStanza is the status code of a repository that has no directory for the stanza.
const statusNoStanza = 1

// statusOther is the status code of a repository that pgBackRest could not read. Its message is the error.
const statusOther = 99

// runInfo runs "pgbackrest info" and parses its output. It succeeds even if no repository has the stanza.
func (p pgBackRest) runInfo(ctx context.Context, options ...string) (i stanzaInfo, err error) {
	out, _, err := p.call(ctx, nil, append(options, "--output=json", "info")...)
	if err != nil {
		return i, err
	}
	var all []stanzaInfo
	if err := json.Unmarshal(out, &all); err != nil || len(all) != 1 || len(all[0].Repo) == 0 {
		return i, fmt.Errorf("invalid output of 'pgbackrest info': %w: %.200s",
			cmp.Or(err, errors.New("expected exactly one stanza")),
			out)
	}
	return all[0], nil
}

// readStanzaInfo runs "pgbackrest info" and parses its output. It fails unless at least one repository has the stanza,
// or with needsAllRepos all of them.
func (p pgBackRest) readStanzaInfo(ctx context.Context) (stanzaInfo, error) {
	i, err := p.runInfo(ctx)
	if err == nil && len(i.readableRepos()) == 0 {
		err = i.repositories()[0].Err
	}
	for _, r := range i.repositories() {
		if err == nil && r.Err != nil && p.needsAllRepos {
			err = message.Errorf("repo%d cannot be read, and may have commits that the others do not have: %w;"+
				"\nHINT: repair it; if it is lost, remove it from pgBackRest's configuration on this host", r.ID, r.Err)
		}
	}
	return i, err
}

func (p pgBackRest) Repositories(ctx context.Context) ([]Repository, error) {
	i, err := p.runInfo(ctx)
	return i.repositories(), wrapError("list the repositories", err)
}

func (i stanzaInfo) repositories() (all []Repository) {
	for _, r := range i.Repo {
		found := Repository{ID: r.Key}
		if r.Status.Code == statusNoStanza {
			found.Err = fmt.Errorf("stanza %s was not found: %w", i.Name, ErrNoStanza)
		} else if r.Status.Code == statusOther { // Only this status has a free text, which viewers must not read.
			found.Err = fmt.Errorf("could not read stanza %s (see 'pgbackrest --stanza=%[1]s info')", i.Name)
		} else if i.archivePath(r.Key) == "" || r.Status.Code != statusOK && r.Status.Code != statusNoBackup {
			found.Err = fmt.Errorf("stanza %s: %s", i.Name, shortenMessage(r.Status.Message))
		}
		all = append(all, found)
	}
	return all
}

// readableRepos returns the IDs of the repositories that have the stanza.
func (i stanzaInfo) readableRepos() (ids []int) {
	for _, r := range i.repositories() {
		if r.Err == nil {
			ids = append(ids, r.ID)
		}
	}
	return ids
}

// archivePath returns the path of the stanza's current WAL archive within one repository, or "" if there is none.
func (i stanzaInfo) archivePath(repo int) (path string) {
	for _, db := range i.DB {
		if db.Repo == repo {
			path = fmt.Sprintf("archive/%s/%s-%d", i.Name, db.Version, db.ID)
		}
	}
	return path
}

// filesWithBadPages lists up to five files in which a backup found page checksum errors. It returns "" if pgBackRest
// does not report the files.
func (p pgBackRest) filesWithBadPages(ctx context.Context, b Backup) string {
	p.repo = b.Repo
	i, err := p.runInfo(ctx, "--set="+b.Label)
	if err != nil || len(i.Backup) != 1 {
		return ""
	}
	return message.List(i.Backup[0].ErrorList)
}

// backups returns the stanza's backups in all readable repositories, oldest first. It omits backups from before the
// last pg_upgrade.
func (i stanzaInfo) backups() (all []Backup, err error) {
	newest, readable := map[int]int{}, i.readableRepos()
	for _, db := range i.DB {
		newest[db.Repo] = db.ID
	}
	for _, b := range i.Backup {
		if b.Database.ID != newest[b.Database.Repo] || !slices.Contains(readable, b.Database.Repo) {
			continue
		}
		start, err1 := fsm.ParseLSN(b.LSN.Start)
		stop, err2 := fsm.ParseLSN(b.LSN.Stop)
		timeline, err3 := strconv.ParseUint(b.Archive.Start[:min(8, len(b.Archive.Start))], 16, 32)
		if err := errors.Join(err1, err2, err3); err != nil {
			return nil, fmt.Errorf("invalid output of 'pgbackrest info' for backup %s: %w", b.Label, err)
		}
		failed := ""
		if b.Error {
			failed = "pages have wrong checksums: to list the files, " +
				"run pgbackrest --stanza=" + i.Name + " --set=" + b.Label +
				" info"
		}
		all = append(all, Backup{
			Label: b.Label, Full: b.Type == "full", Began: time.Unix(b.Timestamp.Start, 0).UTC(),
			Ended: time.Unix(b.Timestamp.Stop, 0).UTC(),
			Start: start, Stop: stop, Timeline: fsm.Timeline(timeline), Size: b.Info.Size,
			StoredSize: b.Info.Repository.Delta, Failed: failed,
			Repo: b.Database.Repo,
		})
	}
	slices.SortStableFunc(all, func(a, b Backup) int { return a.Ended.Compare(b.Ended) })
	return all, nil
}
