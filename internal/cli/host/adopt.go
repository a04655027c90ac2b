package host

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/config"
	"matriarch/internal/identity"
	"matriarch/internal/serverconfig"
	"matriarch/internal/view"
	"matriarch/pgmanager"
	"matriarch/pgmanager/adopt"
	pghost "matriarch/pgmanager/host"
	"matriarch/pgmanager/pgconf"
)

// adoptedSuperuser is the role that an adopted database gets for us: no role that is there is touched.
const adoptedSuperuser = "matriarch"

// existing is data that the first node of a group brings along. The zero value is none.
type existing struct {
	census    citus.Census
	origin    fsm.Origin
	databases []string
	take      func(*pgmanager.Instance) error // makes it fit to be run; the manager has the cluster's passwords
}

// handOver gives the data to the cluster whose secrets these are.
func (x existing) handOver(f *cmdutil.Factory, cfg config.Config, secrets map[string]string) error {
	if x.take == nil {
		return nil
	}
	pgcfg, err := serverconfig.WithPasswords(cfg.Complete(), secrets[identity.Superuser], secrets[identity.Replication])
	if err != nil {
		return err
	}
	m, err := earlyManager(f, pgcfg)
	if err != nil {
		return err
	}
	defer m.Close()
	return x.take(m)
}

// begin puts what the coordinator's data says into the first command of a cluster.
func (x existing) begin(first *fsm.Bootstrap, keepDatabases bool) {
	first.Origin = x.origin
	set := &first.Settings
	if len(x.databases) > 0 && !keepDatabases {
		set.Databases = nil
	}
	for _, db := range x.databases {
		if !slices.Contains(set.Databases, db) {
			set.Databases = append(set.Databases, db)
		}
	}
}

// earlyManager works on PostgreSQL before the node runs, and so without certificates.
func earlyManager(f *cmdutil.Factory, cfg pghost.Config) (*pgmanager.Instance, error) {
	cfg.TLS = false
	return pgmanager.New(cfg, slog.New(slog.NewTextHandler(f.Err, nil)))
}

// examineExisting looks at a data directory, running or stopped, and fills in what the configuration has to say about it.
func examineExisting(ctx context.Context, f *cmdutil.Factory, cfg *config.Config, wantGroup *fsm.GroupID, isWorker bool) (x existing, err error) {
	cfg.PostgreSQL.Superuser = adoptedSuperuser
	pgcfg, err := serverconfig.WithPasswords(cfg.Complete(), identity.NewPassword(), identity.NewPassword())
	if err != nil {
		return x, err
	}
	m, err := earlyManager(f, pgcfg)
	if err != nil {
		return x, err
	}
	defer m.Close()
	a, err := m.Adopter.Inspect(ctx)
	if err != nil {
		return x, err
	}
	if cfg.Citus.Enabled {
		x.census, err = censusOf(ctx, m, a)
	}
	if err == nil {
		err = takeGroup(cfg, x.census, wantGroup, isWorker)
	}
	if err != nil {
		return x, fmt.Errorf("adopt %s: %w", pgcfg.DataDir, err)
	}
	cfg.PostgreSQL.HBA, cfg.PostgreSQL.Parameters, cfg.PostgreSQL.SocketDir = a.HBA, a.Parameters, a.SocketDir
	if a.TLS.CertFile != "" {
		cfg.Certificates.CertFile, cfg.Certificates.KeyFile, cfg.Certificates.CAFile = a.TLS.CertFile, a.TLS.KeyFile, a.TLS.CAFile
	}
	if err := cfg.Validate(); err != nil {
		return x, fmt.Errorf("the adopted server's settings make no valid configuration: %w", err)
	}
	x.origin.Awaited, x.databases = x.census.Workers(), x.census.Databases()
	if !isWorker && len(x.origin.Awaited) > 0 {
		a.Notes = append(a.Notes, "set citus.recover_2pc_interval = -1 on the workers before you start matriarch: Citus' own recovery can undo half of a transaction while an adopted server starts")
	}
	x.take = func(m *pgmanager.Instance) error {
		err := m.Adopter.Adopt(ctx, a)
		if err == nil {
			f.Note(append(a.Notes, pgconf.WarnOfWeakHBALines(a.HBA)...)...)
			if exposure := view.Describe(serverconfig.FindOwnExposure(ctx, *cfg)); exposure != "" {
				f.Note(exposure)
			}
		}
		return err
	}
	return x, nil
}

func censusOf(ctx context.Context, m *pgmanager.Instance, a adopt.Adoption) (all citus.Census, err error) {
	b, err := m.Adopter.QueryCitus(ctx, a, citus.LayoutSQL)
	if err == nil {
		err = json.Unmarshal(b, &all)
	}
	if err == nil && len(all.Workers()) > 0 {
		err = a.CheckCitusLinks()
	}
	return all, err
}

// takeGroup gives the node the group of its data.
func takeGroup(cfg *config.Config, census citus.Census, want *fsm.GroupID, isWorker bool) error {
	g, err := census.Group()
	hasNoWorkers := len(census.Workers()) == 0
	switch {
	case err != nil:
		return err
	case hasNoWorkers && isWorker:
		return errors.New("it has no Citus metadata that makes it a worker: if it is one, run SELECT start_metadata_sync_to_all_nodes() on its coordinator; else use 'matriarch bootstrap --adopt'")
	case hasNoWorkers:
		return nil
	case g == 0 && isWorker:
		return errors.New("it is a coordinator: 'matriarch bootstrap --adopt' takes that over")
	case g != 0 && !isWorker:
		return fmt.Errorf("it is a worker, group %d: run 'matriarch bootstrap --adopt' on its coordinator, then 'matriarch join --adopt' here", g)
	case want != nil && *want != g:
		return fmt.Errorf("it holds group %d, not group %d: check --data-dir, or leave --group out", g, *want)
	}
	cfg.Node.Group = int(g)
	return nil
}
