package backup

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
)

func (p pgBackRest) Tablespaces(ctx context.Context, label string) (map[string]string, error) {
	doing := "list the tablespaces of backup " + label
	out, _, err := p.call(ctx, nil, "--output=json", "--set="+label, "info")
	if err != nil {
		return nil, wrap(doing, err)
	}
	var all []struct {
		Backup []struct {
			Tablespace []struct {
				OID         json.Number
				Destination string
			}
		}
	}
	if err := json.Unmarshal(out, &all); err != nil {
		return nil, wrap(doing, err)
	}
	if len(all) != 1 || len(all[0].Backup) != 1 {
		return nil, fmt.Errorf("%s: the repository does not have it, or cannot be read: 'matriarch backup verify' shows which", doing)
	}
	spaces := map[string]string{}
	for _, t := range all[0].Backup[0].Tablespace {
		spaces[t.OID.String()] = t.Destination
	}
	return spaces, nil
}

func (s script) Tablespaces(ctx context.Context, label string) (map[string]string, error) {
	doing := "list the tablespaces of backup " + label
	out, _, err := s.call(ctx, nil, nil, "tablespaces", label)
	if err != nil {
		return nil, wrap(doing, err)
	}
	spaces := map[string]string{}
	for _, line := range lines(out) {
		oid, dir, _ := strings.Cut(line, "=")
		spaces[oid] = dir
	}
	return spaces, nil
}
