package config

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
	"golang.org/x/sync/errgroup"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/rpc"
)

// prepareRepositories is the part of config set that creates repositories, before the settings are in force. It acts
// only if the command names the setting backup or backup_name. The primaries create what is missing, and then every
// server has to find it.
func prepareRepositories(c *cli.Context, f *cmdutil.Factory, cl cmdutil.Client, s *fsm.State, next fsm.Backups) error {
	namesRepository := slices.ContainsFunc(c.Args().Slice(), func(assignment string) bool {
		key, _, _ := strings.Cut(assignment, "=")
		return key == "backup" || key == "backup_name"
	})
	if next.Tool == "" || !namesRepository {
		return nil
	}
	var primaries []fsm.Node
	for _, id := range s.GroupIDs() {
		if n, ok := s.Primary(id); ok {
			primaries = append(primaries, n)
		}
	}
	now := s.Cluster.Settings.Backups
	if next.Tool == now.Tool && next.Name == now.Name {
		missing := askBackupTools(c.Context, cl, primaries, admin.CheckRepository, next)
		if missing != nil {
			question := fmt.Sprintf("%v. A new, empty repository will be created there. "+
				"If a mount is missing, stop here and mount it.", missing)
			if err := f.Confirm("yes", question); err != nil {
				return fmt.Errorf("%w; a new, empty repository would be created, because %w", err, missing)
			}
		}
	}
	err := askBackupTools(c.Context, cl, primaries, admin.CreateRepository, next)
	if err == nil {
		err = askBackupTools(c.Context, cl, s.Servers(), admin.CheckRepository, next)
	}
	if err != nil {
		return fmt.Errorf("config set: nothing was changed: %w", err)
	}
	return nil
}

// askBackupTools sends a request to the backup tools of several nodes at once, and returns the first error.
func askBackupTools(ctx context.Context, cl cmdutil.Client, nodes []fsm.Node, call *rpc.Call[fsm.Backups, rpc.None], settings fsm.Backups) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, n := range nodes {
		g.Go(func() error {
			_, err := call.Send(ctx, cl, n, settings)
			return err
		})
	}
	return g.Wait()
}
