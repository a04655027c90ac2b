package admin

import (
	"cmp"
	"fmt"
	"strings"

	"matriarch/fsm"
	"matriarch/fsm/decide"
)

// The limits of pg_basebackup --max-rate, in bytes a second.
const leastRate, mostRate = 32 << 10, 1 << 30

func replicaSettings() []Setting {
	return []Setting{
		{
			"replica_sources", "where new standbys come from: auto (a backup if that is cheaper), backup (whenever there is one) or member",
			func(s fsm.Settings) string { return cmp.Or(s.ReplicaSources, decide.SourceAuto) },
			func(s *fsm.Settings, v string) error {
				if v != decide.SourceAuto && v != decide.SourceBackup && v != decide.SourceMember {
					return fmt.Errorf("%q must be auto, backup or member; a member is the fallback in any case", v)
				}
				s.ReplicaSources = strings.TrimSuffix(v, decide.SourceAuto)
				return nil
			},
		},
		{
			"replica_max_rate", "bytes a second that a clone may read from a member, or off",
			func(s fsm.Settings) string {
				if s.ReplicaMaxRate == 0 {
					return off
				}
				return FormatBytes(s.ReplicaMaxRate)
			},
			func(s *fsm.Settings, v string) error {
				n, err := ParseBytes(v)
				if v != off && (err != nil || n < leastRate || n > mostRate) {
					return fmt.Errorf("%q must be %s to %s, or off", v, FormatBytes(leastRate), FormatBytes(mostRate))
				}
				s.ReplicaMaxRate = n
				return nil
			},
		},
		boolean("replica_one_copy", "a standby that fell too far behind deletes its data first if its clone does not fit beside it", func(s *fsm.Settings) *bool { return &s.ReplicaOneCopy }),
	}
}
