package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
)

// newHost creates and boots the host that will be added to the cluster, unless it already exists.
func (s *session) newHost(ctx context.Context) error {
	if s.new != nil {
		return nil
	}
	name, group := s.extraNode()
	s.new = s.addHost(name, "bookworm", group)
	if err := s.new.provision(); err != nil {
		return err
	}
	var err error
	s.inv, err = s.inventory("inventory", append(slices.Clip(s.nodes), s.new))
	return errors.Join(err, s.new.boot(ctx))
}

func (s *session) runAddNode(ctx context.Context) (recap, error) {
	return s.runPlaybook(ctx, s.inv, "add-node",
		"-e", "matriarch_new="+s.new.name, "-e", "matriarch_binary="+s.currentBinary())
}

// addNodeFails runs add-node first on a host without PostgreSQL, and then on a host whose peer port is in use. Both
// runs must fail without affecting the other nodes. The next step completes the addition.
func (s *session) addNodeFails(ctx context.Context) (string, error) {
	if err := s.newHost(ctx); err != nil {
		return "", err
	}
	_, failed, summary, err := s.measureWrites(ctx, func() error {
		return s.expectUndisturbed(ctx, func() error {
			for _, f := range []struct{ fault, repair string }{
				{"mv /usr/lib/postgresql/15/bin/postgres /root/", "mv /root/postgres /usr/lib/postgresql/15/bin/"},
				{"systemd-run -q --unit=squatter python3 -m http.server 7400", "systemctl stop squatter"},
			} {
				if _, err := s.new.ssh(ctx, f.fault); err != nil {
					return err
				}
				if r, err := s.runAddNode(ctx); err == nil || r.failed != 1 || r.unreachable != 0 {
					return fmt.Errorf("%s: got %+v, want exactly one failed host (%w)", f.fault, r, err)
				}
				if _, err := s.new.ssh(ctx, f.repair); err != nil {
					return err
				}
			}
			return nil
		})
	})
	if err == nil && failed > 0 {
		err = errors.New(summary)
	}
	return "failed without PostgreSQL and with the port in use, other nodes unaffected; " + summary, err
}

func (s *session) addNode(ctx context.Context) (string, error) {
	if err := s.newHost(ctx); err != nil {
		return "", err
	}
	_, failed, summary, err := s.measureWrites(ctx, func() error {
		if _, err := s.runAddNode(ctx); err != nil {
			return err
		}
		s.nodes, s.new = append(s.nodes, s.new), nil
		return s.waitHealthy(ctx, s.nodes[0])
	})
	if err == nil && failed > 0 {
		err = errors.New(summary)
	}
	return summary, err
}

// currentBinary returns the path of the binary that the cluster runs. A node with another major version cannot join.
func (s *session) currentBinary() string {
	if s.upgraded {
		return filepath.Join(s.dir, "matriarch-new")
	}
	return filepath.Join(s.dir, "matriarch")
}

// extraNode returns the name and group of the host that is added and later removed.
func (s *session) extraNode() (name string, group int) {
	if s.o.reduced {
		return "coord-4", 0
	}
	return "work1-3", 1
}

func (s *session) removeNode(ctx context.Context) (string, error) {
	name, _ := s.extraNode()
	if s.nodes[len(s.nodes)-1].name != name {
		return "", errors.New("no node to remove: the add-node step must run first")
	}
	_, _, summary, err := s.measureWrites(ctx, func() error {
		_, err := s.runPlaybookOK(ctx, s.inv, "remove-node", "-e", "matriarch_node="+name)
		return errors.Join(err, s.waitHealthy(ctx, s.nodes[0]))
	})
	if err != nil {
		return summary, err
	}
	gone := s.hostNamed(name)
	if _, err := gone.ssh(ctx, "! systemctl is-active -q matriarch && test -d /var/lib/matriarch/pgdata"); err != nil {
		return summary, err
	}
	s.nodes = s.nodes[:len(s.nodes)-1]
	s.inv, err = s.inventory("inventory", s.nodes)
	return summary + "; its data was retained", errors.Join(err, gone.powerCut())
}
