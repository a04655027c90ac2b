package access

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/cli/cmdutil"
	"matriarch/internal/cli/render"
	"matriarch/internal/identity"
	"matriarch/internal/tty"
)

// passwordRotate replaces the generated passwords. It asks no arbiter, and always ends with passwords that it has
// generated itself (decision 94).
func passwordRotate(ctx context.Context, f *cmdutil.Factory) error {
	cl, err := f.Client()
	if err != nil {
		return err
	}
	s, err := readNewestState(ctx, cl)
	if err != nil {
		return fmt.Errorf("password rotate: %w", err)
	}
	answers, missing := askDatabaseNodes(ctx, cl, s, admin.KeysRequest{Do: admin.KeysShow})
	if missing != nil {
		return fmt.Errorf("password rotate refused: every database node has to take part: %w", missing)
	}
	if s.Cluster.Settings.PostgresTLS == fsm.LinksOff {
		return errors.New("password rotate refused: with postgresql_tls off, links log in with the password and " +
			"would fail in between: first 'matriarch config set postgresql_tls=both'")
	}
	nodes := s.Servers()
	staged := slices.IndexFunc(nodes, func(n fsm.Node) bool { return answers[n.ID].Staged })
	if staged >= 0 {
		tty.Of(f.Err).Linef("An unfinished password rotation was found on %s. It is finished first, and its "+
			"passwords are then replaced too. If no operator began it, an attacker did: "+
			"see docs/security.md#when-a-secret-leaks.", render.EscapeUnprintable(nodes[staged].Name))
	}
	const question = "The passwords of the superuser and of the replication user are replaced in every group."
	if err := f.Confirm("yes", question); err != nil {
		return err
	}
	if staged >= 0 { // Some roles may have the staged passwords already, so all nodes must keep knowing them.
		a, err := admin.Keys.Send(ctx, cl, nodes[staged], admin.KeysRequest{Do: admin.KeysHand})
		if err == nil {
			err = installPasswords(ctx, cl, a.Secrets)
		}
		if err != nil {
			return fmt.Errorf("password rotate stopped: %w: run it again", err)
		}
	}
	fresh := map[string]string{identity.Superuser: identity.NewPassword(), identity.Replication: identity.NewPassword()}
	if err := installPasswords(ctx, cl, fresh); err != nil {
		return fmt.Errorf("password rotate stopped: %w: run it again", err)
	}
	return f.Done("new passwords are in force")
}

// installPasswords stages the passwords on all database nodes, sets them on the primaries, puts them in force, and
// verifies that no other passwords have taken their place meanwhile.
func installPasswords(ctx context.Context, cl cmdutil.Client, passwords map[string]string) error {
	ask := func(r admin.KeysRequest) (*fsm.State, map[fsm.NodeID]admin.KeysAnswer, error) {
		s, err := readNewestState(ctx, cl) // A node may have joined since the last step.
		if err != nil {
			return nil, nil, err
		}
		answers, failed := askDatabaseNodes(ctx, cl, s, r)
		if failed != nil {
			return nil, nil, failed
		}
		return s, answers, nil
	}
	s, _, err := ask(admin.KeysRequest{Do: admin.KeysStage, Secrets: passwords})
	if err != nil {
		return fmt.Errorf("the old passwords are in force: %w", err)
	}
	if err = setPasswordsOnPrimaries(ctx, cl, s); err == nil {
		_, _, err = ask(admin.KeysRequest{Do: admin.KeysCommit})
	}
	if err != nil {
		return fmt.Errorf("nodes know the old and the new passwords: %w", err)
	}
	s, answers, err := ask(admin.KeysRequest{Do: admin.KeysHand})
	if err != nil {
		return fmt.Errorf("verify the new passwords: %w", err)
	}
	for _, n := range s.Servers() {
		if a := answers[n.ID]; a.Staged || !maps.Equal(a.Secrets, passwords) {
			return fmt.Errorf("%s has passwords of a concurrent rotation", render.EscapeUnprintable(n.Name))
		}
	}
	return nil
}

func setPasswordsOnPrimaries(ctx context.Context, cl cmdutil.Client, s *fsm.State) error {
	for _, id := range s.GroupIDs() {
		n, ok := s.Primary(id)
		if !ok {
			return fmt.Errorf("group %d has no primary", id)
		}
		if _, err := admin.Keys.Send(ctx, cl, n, admin.KeysRequest{Do: admin.KeysSet}); err != nil {
			return err
		}
	}
	return nil
}
