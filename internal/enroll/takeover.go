package enroll

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"
	"uuid"

	"matriarch/fsm"
	"matriarch/internal/local/statedir"
	"matriarch/internal/ops"
	"matriarch/internal/takeover"
	"matriarch/internal/util/durable"
	pghost "matriarch/pgmanager/host"
	"matriarch/transport"
	"matriarch/transport/pki"
)

// BootstrapTakeover creates a cluster whose first node stands by beside Patroni, and returns a join token. The caller
// writes the configuration file.
func BootstrapTakeover(ctx context.Context, h *takeover.Host, now time.Time) (token string, err error) {
	if h.Config.Node.Group != 0 {
		return "",
			errors.New("this host is a Citus worker: prepare a host of the coordinator first, and then run the " +
				"command that it prints")
	}
	const tokenUses = 1000
	opts := BootstrapOptions{Settings: fsm.DefaultSettings(), TokenTTL: time.Hour, TokenUses: tokenUses}
	s, scope := &opts.Settings, h.Effective["scope"]
	s.Name = scope
	s.Citus = h.Config.Citus.Enabled
	s.Databases = nil
	s.PostgresTLS, s.ClosedByDefault = fsm.LinksOff, false // The present clients keep their access.
	h.Config.Node.ID = uuid.New().String()
	first, err := newFirstNode(h.Config.Complete(), opts, now)
	if err != nil {
		return "", err
	}
	first.id.Fixed, first.command.PatroniScope = statedir.FixedKeysOf(h.Config), scope
	if err := ops.AsError(fsm.NewState().Simulate(now, first.command)); err != nil {
		return "", fmt.Errorf("cannot create the cluster: %w", err)
	}
	if err := SaveTakeoverFiles(ctx, h); err != nil {
		return "", err
	}
	return first.token.Text, first.write(statedir.Dir(h.Config.StateDir))
}

// JoinTakeover adds a node that stands by beside Patroni to the cluster at addr. The caller writes the configuration
// file.
func JoinTakeover(ctx context.Context, h *takeover.Host, addr string, token pki.Token) error {
	dir := statedir.Dir(h.Config.StateDir)
	pending, err := loadPendingJoin(dir)
	if err != nil {
		return err
	}
	h.Config.Node.ID = pending.NodeID
	request, err := newJoinRequest(h.Config.Complete(), pending, h.Adopter.Host.Tools().Version.Major())
	if err != nil {
		return err
	}
	request.PatroniScope = h.Effective["scope"]
	discard, err := pending.save(dir)
	if err != nil {
		return err
	}
	requestCtx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	network := transport.TCP{Source: transport.SourceOf(h.Config.Listen)}
	response, err := transport.Join(requestCtx, network, addr, token, request)
	if err != nil {
		if transport.ProvesNodeNotAdded(err) {
			discard()
		}
		return err
	}
	if err := SaveTakeoverFiles(ctx, h); err != nil {
		return err
	}
	return applyJoinResponse(dir, &h.Config, pending, response)
}

// SaveTakeoverFiles writes the record of the takeover, the password of the REST API, and the drop-ins for systemd.
func SaveTakeoverFiles(ctx context.Context, h *takeover.Host) error {
	server, stateDir := h.Adopter.Host, h.Config.StateDir
	var adoption pghost.AdoptionRecord // The node must know the path of postgresql.conf when it starts.
	serverDirs := []string{filepath.Dir(server.DataDir)}
	if h.Record.ConfFile != server.DataPath("postgresql.conf") {
		adoption.ConfigFile, serverDirs = h.Record.ConfFile, append(serverDirs, filepath.Dir(h.Record.ConfFile))
	}
	if err := server.WriteAdoptionRecord(adoption); err != nil {
		return err
	}
	if password := h.Effective["restapi.authentication.password"]; password != "" && h.Config.API.PasswordFile != "" {
		if err := durable.WritePrivateFile(h.Config.API.PasswordFile, []byte(password)); err != nil {
			return fmt.Errorf("could not save the password of the REST API: %w", err)
		}
	}
	marker := takeover.MarkerFile(stateDir)
	if err := h.Record.Service.InstallDropIns(ctx, marker, h.HookRights, serverDirs...); err != nil {
		return err
	}
	return h.Record.Save(stateDir)
}
