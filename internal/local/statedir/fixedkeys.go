package statedir

import (
	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/util/errlist"
	"matriarch/internal/util/message"
)

// FixedKeys holds the values of the configuration keys that must not change while the node is a member. For example, a
// coordinator that no longer loads Citus would store rows in its own empty tables instead of the shards.
type FixedKeys struct {
	Arbiter         bool   `json:"arbiter"`
	Group           int    `json:"group"`
	Citus           bool   `json:"citus"`
	Superuser       string `json:"superuser"`
	ReplicationUser string `json:"replication_user"`

	Site fsm.Site `json:"site,omitempty"`
}

// FixedKeysOf returns the fixed keys of a configuration.
func FixedKeysOf(cfg config.Config) FixedKeys {
	return FixedKeys{
		Arbiter: cfg.Node.Arbiter, Group: cfg.Node.Group, Citus: cfg.Citus.Enabled, Site: fsm.SiteNamed(cfg.Node.Site),
		Superuser: cfg.PostgreSQL.Superuser, ReplicationUser: cfg.PostgreSQL.ReplicationUser,
	}
}

// CheckUnchanged returns an error for each key that has another value in cfg. The zero value accepts every
// configuration. An arbiter only has to remain an arbiter, because it uses none of the other keys.
func (k FixedKeys) CheckUnchanged(cfg config.Config) error {
	if k == (FixedKeys{}) || k.Arbiter && cfg.Node.Arbiter {
		return nil
	}
	var errs []error
	compare := func(key string, recorded, configured any) {
		if recorded != configured {
			errs = append(errs, message.Errorf("%s: cannot change from %v to %v, because the node is already a "+
				"member of a cluster:"+
				"\nHINT: restore the former value", key, recorded, configured))
		}
	}
	compare("node.arbiter", k.Arbiter, cfg.Node.Arbiter)
	compare("node.group", k.Group, cfg.Node.Group)
	compare("node.site", k.Site, fsm.SiteNamed(cfg.Node.Site))
	compare("citus.enabled", k.Citus, cfg.Citus.Enabled)
	compare("postgresql.superuser", k.Superuser, cfg.PostgreSQL.Superuser)
	compare("postgresql.replication_user", k.ReplicationUser, cfg.PostgreSQL.ReplicationUser)
	return errlist.Join(errs...)
}
