package pgmanager

import (
	"errors"
	"fmt"
	"log/slog"

	"matriarch/pgmanager/adopt"
	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/rebuild"
	"matriarch/pgmanager/settings"
	"matriarch/pgmanager/unlogged"
)

// Instance holds the components that manage one PostgreSQL server. It only wires them together, so code that needs only
// a few components should depend on those directly. All components are safe for concurrent use, but only one of InitDB,
// Clone and Rewind may run at a time.
type Instance struct {
	Host         *host.Host
	State        *host.StateStore
	Sessions     *host.Sessions
	Credentials  *host.Credentials
	WAL          *pgwal.Dir
	Data         *datadir.Dir
	Unlogged     *unlogged.Relations
	Settings     *settings.Files
	LogCollector *settings.LogCollector
	Startup      *settings.Startup
	Access       *settings.AccessRules
	Applier      *settings.Applier
	Validator    *settings.Validator
	Auditor      *settings.Auditor
	Staging      *rebuild.Staging
	Initializer  *rebuild.Initializer
	Cloner       *rebuild.Cloner
	Restorer     *rebuild.Restorer
	Rewinder     *rebuild.Rewinder
	Adopter      *adopt.Adopter
	loss         *lossDetector
	Logins       *LoginGuard
	Monitor      *Monitor
	Checkpointer *Checkpointer
	ClientProbe  *ClientProbe
	Starter      *Starter
	Roles        *Roles
	Server       *Server
	Slots        *Slots
}

// Assemble creates the components of an Instance and wires them together, without loading their saved state from disk.
// The components hold the server's locks and in-memory state, so a process must have only one Instance for each server.
func Assemble(h *host.Host) *Instance {
	pg := &Instance{Host: h}
	pg.State = &host.StateStore{Host: h}
	pg.Sessions = host.NewSessions(h)
	pg.Credentials = &host.Credentials{Host: h, State: pg.State, Sessions: pg.Sessions}
	pg.WAL = &pgwal.Dir{Host: h, State: pg.State, Sessions: pg.Sessions}
	pg.Data = &datadir.Dir{Host: h, State: pg.State}
	pg.Unlogged = unlogged.New(h, pg.Sessions, pg.WAL)
	pg.Settings = &settings.Files{Host: h, Sessions: pg.Sessions}
	pg.LogCollector = &settings.LogCollector{Host: h, Files: pg.Settings}
	pg.Startup = &settings.Startup{Host: h, Files: pg.Settings, Collector: pg.LogCollector}
	pg.Access = settings.NewAccessRules(h, pg.Sessions, pg.Settings, pg.Startup)
	pg.Applier = &settings.Applier{
		Host: h, Sessions: pg.Sessions, Files: pg.Settings, Startup: pg.Startup, Access: pg.Access,
	}
	pg.Validator = settings.NewValidator(h, pg.Sessions, pg.Settings)
	pg.Auditor = &settings.Auditor{
		Host: h, Files: pg.Settings, Collector: pg.LogCollector, Startup: pg.Startup, Access: pg.Access,
		Applier: pg.Applier,
	}
	pg.Staging = &rebuild.Staging{
		Host: h, State: pg.State, WAL: pg.WAL, Data: pg.Data, Files: pg.Settings,
	}
	pg.Initializer = &rebuild.Initializer{Host: h, State: pg.State, Sessions: pg.Sessions, Data: pg.Data}
	pg.Cloner = &rebuild.Cloner{
		Host: h, State: pg.State, Sessions: pg.Sessions, Data: pg.Data, Staging: pg.Staging,
	}
	pg.Restorer = &rebuild.Restorer{
		Host: h, State: pg.State, Sessions: pg.Sessions, Data: pg.Data, Staging: pg.Staging,
	}
	pg.Rewinder = &rebuild.Rewinder{
		Host: h, State: pg.State, Sessions: pg.Sessions, WAL: pg.WAL, Data: pg.Data, Applier: pg.Applier,
	}
	pg.Adopter = &adopt.Adopter{
		Host: h, State: pg.State, Sessions: pg.Sessions, Data: pg.Data, Files: pg.Settings, WAL: pg.WAL,
		Credentials: pg.Credentials,
	}
	pg.loss = &lossDetector{
		host: h, state: pg.State, checkpointWrite: make(chan struct{}, 1), flushWrite: make(chan struct{}, 1),
	}
	pg.Logins = &LoginGuard{host: h, sessions: pg.Sessions}
	pg.Checkpointer = &Checkpointer{host: h, sessions: pg.Sessions, data: pg.Data}
	pg.Monitor = &Monitor{
		host: h, sessions: pg.Sessions, wal: pg.WAL, auditor: pg.Auditor, staging: pg.Staging, loss: pg.loss,
		data: pg.Data, logins: pg.Logins,
	}
	pg.ClientProbe = &ClientProbe{host: h, sessions: pg.Sessions, logins: pg.Logins}
	pg.Starter = &Starter{
		host: h, state: pg.State, wal: pg.WAL, data: pg.Data, unlogged: pg.Unlogged, files: pg.Settings,
		startup: pg.Startup, applier: pg.Applier, rewinder: pg.Rewinder, loss: pg.loss,
	}
	pg.Roles = &Roles{host: h, sessions: pg.Sessions, files: pg.Settings}
	pg.Server = &Server{
		host: h, state: pg.State, sessions: pg.Sessions, wal: pg.WAL, unlogged: pg.Unlogged, applier: pg.Applier,
		monitor: pg.Monitor, roles: pg.Roles,
	}
	pg.Slots = &Slots{host: h, sessions: pg.Sessions}
	return pg
}

// New validates the configuration, creates the Instance that manages the configured server, and loads its saved state
// from disk. New writes nothing.
func New(cfg host.Config, log *slog.Logger) (*Instance, error) {
	if err := ValidateConfig(cfg); err != nil {
		return nil, fmt.Errorf("invalid PostgreSQL configuration: %w", err)
	}
	h, err := host.New(cfg, log)
	if err != nil {
		return nil, err
	}
	pg := Assemble(h)
	if err := pg.Settings.LoadClusterParameters(); err != nil {
		return nil, err
	}
	pg.Startup.LoadLastGoodStart()
	return pg, nil
}

// ValidateConfig returns the errors for which New refuses a configuration on any host.
func ValidateConfig(cfg host.Config) error {
	return errors.Join(cfg.Validate(), settings.FromConfig(cfg, settings.Desired{}).Validate())
}

// Close closes the long-lived SQL sessions and waits for background writes of the local state. Each wait has a short
// timeout, because the server or the disk may hang.
func (pg *Instance) Close() {
	pg.Sessions.Close()
	pg.loss.awaitWrites()
}
