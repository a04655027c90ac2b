package admin

import (
	"context"
	"fmt"
	"time"

	"matriarch/fsm"
)

// CallBackups asks a node's backup tool.
const CallBackups = "backups"

// What a tool can be asked for.
const (
	BackupsCheck   = "check"   // whether it is there, and its repository ready for this group
	BackupsPrepare = "prepare" // of a primary: to create the group in the repositories that do not have it
	BackupsPoint   = "point"   // of the Raft leader: to write a restore point in all groups
	BackupsList    = "list"    // what the repository has
	BackupsVerify  = "verify"  // whether all of that is whole
)

// BackupsRequest is one question to a node's backup tool.
type BackupsRequest struct {
	Do string      `json:"do"`
	By fsm.Backups `json:"by,omitzero"` // settings to check before they are in force; zero: those in force

	Name string `json:"name,omitempty"` // of a restore point
}

// BackupsAnswer is the answer.
type BackupsAnswer struct {
	Point    fsm.Point    `json:"point,omitzero"`
	Kept     []fsm.Backup `json:"kept,omitempty"`
	Problems []string     `json:"problems,omitempty"`
}

// verifyLimit is for a tool that reads the whole repository.
const verifyLimit = 24 * time.Hour

// Backups asks the tool of one node.
func (c *Client) Backups(ctx context.Context, n fsm.Node, r BackupsRequest) (a BackupsAnswer, err error) {
	limit := submitTimeout
	if r.Do == BackupsVerify {
		limit = verifyLimit
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if err := c.call(ctx, c.addr(n), string(n.ID), CallBackups, r, &a); err != nil {
		return a, fmt.Errorf("%s: %w", n.Name, err)
	}
	return a, nil
}

func pointEvery() Setting {
	return Setting{
		"restore_point_every", "how often a Citus cluster writes a restore point; it can be restored to these only; off: only with 'matriarch backup point'",
		func(s fsm.Settings) string {
			if s.Backups.PointEvery() == 0 {
				return off
			}
			return s.Backups.PointEvery().String()
		},
		func(s *fsm.Settings, v string) error {
			d, err := time.ParseDuration(v)
			switch {
			case v == off:
				d = -1
			case err != nil || d < time.Second || d > 24*time.Hour || d%time.Second != 0:
				return fmt.Errorf("%q: write whole seconds from 1s to 24h, or off", v)
			}
			s.Backups.Points = d
			return nil
		},
	}
}

// restoreTestEvery is "once", "off" or an interval. An interval includes the test after the first backup.
func restoreTestEvery() Setting {
	const once = "once"
	return Setting{
		"restore_test_every",
		"how often a restore is tested beside a member's data; once: after the first backup in each repository; " +
			"off: only with 'matriarch backup test'",
		func(s fsm.Settings) string {
			switch {
			case s.Backups.Test != 0:
				return s.Backups.Test.String()
			case s.Backups.SkipFirstTest:
				return off
			}
			return once
		},
		func(s *fsm.Settings, v string) error {
			d, err := time.ParseDuration(v)
			if v != off && v != once && (err != nil || d < time.Hour || d > 366*24*time.Hour) {
				return fmt.Errorf("%q must be once, off, or a duration from 1h to 8784h", v)
			}
			s.Backups.Test, s.Backups.SkipFirstTest = d, v == off
			return nil
		},
	}
}
