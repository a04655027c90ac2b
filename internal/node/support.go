package node

import (
	"context"
	"os"

	"matriarch/internal/bundle"
	"matriarch/internal/doctor"
	"matriarch/internal/postgres"
)

// support answers another host's support-bundle. Secrets are taken out before anything leaves this host.
func (n *node) support(ctx context.Context) (map[string]string, error) {
	secrets, err := bundle.HostSecrets(n.cfg)
	if err != nil {
		return nil, err
	}
	q := doctor.Request{Config: n.cfg, Configured: true, AgentPID: os.Getpid(), Find: postgres.Programs}
	files := bundle.Host(ctx, q, doctor.Here)
	redactor := bundle.NewRedactor(secrets, n.consensus.State())
	for name, text := range files {
		files[name] = redactor.Clean(name, text)
	}
	return files, nil
}
