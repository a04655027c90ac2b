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
)

// info is what pgBackRest knows of one server.
type info struct {
	Name string
	Repo []struct {
		Key    int
		Status struct{ Message string }
	}
	DB []struct { // of each repository one more after each pg_upgrade
		database
		Version  string
		SystemID uint64 `json:"system-id"`
	}
	Backup []struct {
		Label, Type  string
		Database     database
		Error        bool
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

func (p pgBackRest) info(ctx context.Context) (i info, err error) {
	out, _, err := p.call(ctx, nil, "--output=json", "info")
	if err != nil {
		return i, err
	}
	var all []info
	if err := json.Unmarshal(out, &all); err != nil || len(all) != 1 || len(all[0].Repo) == 0 {
		return i, fmt.Errorf("read what pgbackrest info says: %w: %.200s", cmp.Or(err, errors.New("want one stanza")), out)
	}
	if i = all[0]; i.archive() == "" { // also where nothing is mounted
		return i, fmt.Errorf("the repository knows nothing of %s: %s; it has to be reachable, and prepared", p.Name, i.Repo[0].Status.Message)
	}
	return i, nil
}

// archive is where the first repository has the server's WAL; empty: nowhere.
func (i info) archive() (path string) {
	for _, db := range i.DB {
		if db.Repo == i.Repo[0].Key {
			path = fmt.Sprintf("archive/%s/%s-%d", i.Name, db.Version, db.ID)
		}
	}
	return path
}

// backups are those of the server as it is, oldest first: none from before a pg_upgrade.
func (i info) backups() (all []Backup, err error) {
	newest := map[int]int{}
	for _, db := range i.DB {
		newest[db.Repo] = db.ID
	}
	for _, b := range i.Backup {
		if b.Database.ID != newest[b.Database.Repo] {
			continue
		}
		start, err1 := fsm.ParseLSN(b.LSN.Start)
		stop, err2 := fsm.ParseLSN(b.LSN.Stop)
		timeline, err3 := strconv.ParseUint(b.Archive.Start[:min(8, len(b.Archive.Start))], 16, 32)
		if err := errors.Join(err1, err2, err3); err != nil {
			return nil, fmt.Errorf("list the backups: read what pgBackRest says of %s: %w", b.Label, err)
		}
		failed := ""
		if b.Error {
			failed = "pages have wrong checksums: pgbackrest --stanza=" + i.Name + " --set=" + b.Label + " info names the files"
		}
		all = append(all, Backup{
			Label: b.Label, Full: b.Type == "full", Began: time.Unix(b.Timestamp.Start, 0).UTC(), Ended: time.Unix(b.Timestamp.Stop, 0).UTC(),
			Start: start, Stop: stop, Timeline: fsm.Timeline(timeline), Size: b.Info.Size, Stored: b.Info.Repository.Delta, Failed: failed,
		})
	}
	slices.SortStableFunc(all, func(a, b Backup) int { return a.Ended.Compare(b.Ended) })
	return all, nil
}
