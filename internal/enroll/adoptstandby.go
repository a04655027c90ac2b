package enroll

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"matriarch/citus"
	"matriarch/internal/config"
	"matriarch/internal/util/message"
	"matriarch/internal/view"
	"matriarch/pgmanager"
	"matriarch/pgmanager/adopt"
	pghost "matriarch/pgmanager/host"
	"matriarch/transport"
)

// inspectStandby prepares the adoption of a running standby whose primary Matriarch manages. The standby gets its
// group's parameters and access rules, so it contributes only the proof of its history.
func inspectStandby(
	ctx context.Context, h Host, cfg *config.Config, a adopt.Adoption, topology citus.Topology,
) (data initialData, err error) {
	if g, err := topology.Group(); err == nil && cfg.Node.Group == 0 { // The cluster checks the system identifier.
		cfg.Node.Group = int(g)
	}
	data.install = func(m *pgmanager.Instance, res transport.JoinResponse) error {
		var primary pghost.Upstream
		if json.Unmarshal(res.Primary, &primary) != nil {
			return message.Errorf("the Raft leader has not checked the standby's history:" +
				"\nHINT: upgrade matriarch on every node")
		}
		if err := m.Adopter.AdoptStandby(ctx, a, primary); err != nil {
			return err
		}
		h.note(append(listHostNotes(a), "the standby keeps its data, and gets its group's parameters and access rules",
			"disable the service that starts this server, and restart it when convenient: matriarch restart --node "+
				cfg.Node.Name,
			"once this node runs, drop the standby's former replication slot, if any: matriarch slots drop")...)
		return nil
	}
	err = withAdopter(h, *cfg, func(ad *adopt.Adopter) error {
		digest, err := ad.WAL.DigestAll(ctx)
		if err == nil {
			data.walDigest, err = json.Marshal(digest)
		}
		return err
	})
	return data, err
}

// maxShutdownAge is how long ago the source of a move may have stopped. An older shutdown was probably a restart, after
// which the standby never connected again.
const maxShutdownAge = time.Hour

// planPromotion checks that the source of a standby has stopped. It returns the consequences that the operator must
// confirm, and the function that promotes the standby.
func planPromotion(
	ctx context.Context, h Host, cfg config.Config, a adopt.Adoption, acceptsDataLoss bool,
) (warnings []string, promote func() error, err error) {
	var shutdown time.Time
	checkSource := func(ad *adopt.Adopter) (err error) {
		err = ad.CheckSource(ctx, a)
		if err == nil && !a.IsPromoting {
			shutdown, err = ad.FindShutdown(ctx, a)
		}
		switch {
		case err != nil:
			return fmt.Errorf("cannot promote the standby: %w", err)
		case acceptsDataLoss:
		case a.IsPromoting:
			return message.Errorf("the promotion was interrupted, and this server no longer follows its source:" +
				"\nHINT: if the source has not run since, add --accept-data-loss; otherwise make a new standby")
		case shutdown.IsZero():
			return message.Errorf("cannot promote the standby:" +
				"\nDETAIL: it has not replayed a clean shutdown of its source, so commits may be missing:" +
				"\nHINT: start the source, let the standby catch up, and stop the source with 'pg_ctl stop -m " +
				"fast'; if the source is lost, add --accept-data-loss")
		case h.Now().Sub(shutdown) > maxShutdownAge:
			return message.Errorf("cannot promote the standby:"+
				"\nDETAIL: its WAL ends with a shutdown at %s, and the source may have run since:"+
				"\nHINT: if it has not, add --accept-data-loss", view.Time(shutdown, nil))
		}
		return nil
	}
	if err := withAdopter(h, cfg, checkSource); err != nil {
		return nil, nil, err
	}
	extent := "this server is a primary with all commits up to its source's shutdown at " + view.Time(shutdown, nil)
	if shutdown.IsZero() {
		extent = "this server is a primary that may lack the last commits of its source"
	}
	warnings = []string{
		extent,
		"whatever the old servers write later is lost: none answers as a primary, but one may be merely unreachable",
		"unlogged tables are empty, the source's logical slots are gone, and no WAL is archived yet",
	}
	return warnings, func() error {
		return withAdopter(h, cfg, func(ad *adopt.Adopter) error {
			if err := checkSource(ad); err != nil { // The operator may have taken a long time to answer.
				return err
			}
			return ad.Promote(ctx, a, citus.DetachSQL)
		})
	}, nil
}
