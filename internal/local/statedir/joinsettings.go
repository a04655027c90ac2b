package statedir

import (
	"encoding/json"
	"fmt"

	"matriarch/internal/config"
)

// joinSettings are the PostgreSQL settings that a joining node inherits from the cluster.
type joinSettings struct {
	Superuser       string   `json:"superuser"`
	ReplicationUser string   `json:"replication_user"`
	HBA             []string `json:"hba,omitempty"`
	Citus           bool     `json:"citus"` // the same on all nodes

	Parameters map[string]string `json:"parameters,omitempty"`
}

// EncodeJoinSettings encodes this node's PostgreSQL settings for a joining node.
func EncodeJoinSettings(cfg config.Config) (json.RawMessage, error) {
	b, err := json.Marshal(joinSettings{
		cfg.PostgreSQL.Superuser, cfg.PostgreSQL.ReplicationUser, cfg.PostgreSQL.HBA, cfg.Citus.Enabled,
		cfg.PostgreSQL.Parameters,
	})
	if err != nil {
		return nil, fmt.Errorf("could not encode the cluster's PostgreSQL connection settings: %w", err)
	}
	return b, nil
}

// ApplyJoinSettings merges the PostgreSQL settings that the cluster sent into a joining node's configuration. The
// cluster's role names always replace the local names, because the cluster's passwords belong to these roles. Locally
// configured pg_hba.conf lines and parameters take precedence over the cluster's.
func ApplyJoinSettings(cfg *config.Config, settings json.RawMessage) error {
	if len(settings) == 0 {
		return nil
	}
	a := joinSettings{Citus: cfg.Citus.Enabled}
	if err := json.Unmarshal(settings, &a); err != nil {
		return fmt.Errorf("could not decode the cluster's PostgreSQL connection settings: %w", err)
	}
	if a.Superuser != "" && a.ReplicationUser != "" {
		cfg.PostgreSQL.Superuser, cfg.PostgreSQL.ReplicationUser = a.Superuser, a.ReplicationUser
	}
	if len(cfg.PostgreSQL.HBA) == 0 {
		cfg.PostgreSQL.HBA = a.HBA
	}
	for name, v := range a.Parameters {
		if _, own := cfg.PostgreSQL.Parameters[name]; own {
			continue
		}
		if cfg.PostgreSQL.Parameters == nil {
			cfg.PostgreSQL.Parameters = map[string]string{}
		}
		cfg.PostgreSQL.Parameters[name] = v
	}
	cfg.Citus.Enabled = a.Citus
	return nil
}
