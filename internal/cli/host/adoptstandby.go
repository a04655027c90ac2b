package host

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"matriarch/citus"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/config"
	"matriarch/pgmanager"
	"matriarch/pgmanager/adopt"
	pghost "matriarch/pgmanager/host"
	"matriarch/transport"
)

// inspectStandby prepares the adoption of a running standby whose primary Matriarch manages. The standby gets its
// group's parameters and access rules, so it contributes only the proof of its history.
func inspectStandby(
	ctx context.Context, f *cmdutil.Factory, cfg *config.Config, a adopt.Adoption, topology citus.Topology,
) (data initialData, err error) {
	if g, err := topology.Group(); err == nil && cfg.Node.Group == 0 { // The cluster checks the system identifier.
		cfg.Node.Group = int(g)
	}
	data.install = func(m *pgmanager.Instance, res transport.JoinResponse) error {
		var primary pghost.Upstream
		if json.Unmarshal(res.Primary, &primary) != nil {
			return errors.New("the Raft leader has not checked the standby's history: upgrade matriarch on every node")
		}
		if err := m.Adopter.AdoptStandby(ctx, a, primary); err != nil {
			return err
		}
		f.Note(append(listHostNotes(a), "the standby keeps its data, and gets its group's parameters and access rules",
			"disable the service that starts this server, and restart it when convenient: matriarch restart --node "+
				cfg.Node.Name,
			"if the standby had a replication slot on the primary, drop it once this node runs: matriarch slots drop")...)
		return nil
	}
	err = withAdopter(f, *cfg, func(ad *adopt.Adopter) error {
		digest, err := ad.DigestWAL(ctx)
		if err == nil {
			data.walDigest, err = json.Marshal(digest)
		}
		return err
	})
	return data, err
}

// planPromotion checks that the source of a running standby has stopped. It returns the consequences that the operator
// must confirm, and the function that promotes the standby.
func planPromotion(
	ctx context.Context, f *cmdutil.Factory, cfg config.Config, a adopt.Adoption, acceptsDataLoss bool,
) (warnings []string, promote func() error, err error) {
	var source adopt.Source
	err = withAdopter(f, cfg, func(ad *adopt.Adopter) (err error) {
		source, err = ad.InspectSource(ctx, a)
		return err
	})
	extent := "this server is a primary with all commits up to its source's shutdown at " + render.Time(source.StoppedAt)
	switch {
	case err != nil:
		return nil, nil, fmt.Errorf("cannot promote the standby: %w", err)
	case source.StoppedAt.IsZero() && !acceptsDataLoss:
		return nil, nil, errors.New("cannot promote the standby: it may lack commits, because it has not replayed a " +
			"clean shutdown of its source: start the source, let the standby catch up, and stop the source with " +
			"'pg_ctl stop -m fast'; if the source is lost, add --accept-data-loss")
	case source.StoppedAt.IsZero():
		extent = "this server is a primary that may lack the last commits of its source"
	}
	isUnproven := "no host is known to have stopped, because primary_conninfo names none that is silent"
	if len(source.Silent) > 0 {
		isUnproven = strings.Join(source.Silent, ", ") + " does not answer, which does not prove that it has stopped"
	}
	warnings = []string{
		extent, "whatever the source or another of its standbys writes later is lost (" + isUnproven + ")",
		"unlogged tables are empty, the source's logical slots are gone, and WAL is not archived until you set up backups",
	}
	return warnings, func() error {
		return withAdopter(f, cfg, func(ad *adopt.Adopter) error {
			// The operator may have taken a long time to answer.
			if now, err := ad.InspectSource(ctx, a); err != nil || !now.StoppedAt.Equal(source.StoppedAt) {
				return errors.Join(errors.New("cannot promote the standby: its source has run again meanwhile"), err)
			}
			return ad.Promote(ctx, a, citus.DetachSQL)
		})
	}, nil
}

// resumePromotion completes a promotion that an earlier command has begun. It reports whether there was one.
func resumePromotion(ctx context.Context, f *cmdutil.Factory, cfg config.Config, opts hostOptions) (bool, error) {
	var isPromoting bool
	err := withAdopter(f, cfg, func(ad *adopt.Adopter) error {
		if isPromoting = ad.IsPromoting(); !isPromoting {
			return nil
		}
		if !opts.promote || f.DryRun {
			return errors.New("the promotion of this server was interrupted: repeat that command, with --promote")
		}
		return ad.Promote(ctx, adopt.Adoption{}, citus.DetachSQL)
	})
	return isPromoting, err
}
