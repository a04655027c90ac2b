package takeover

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"matriarch/citus"
	"matriarch/fsm"
	"matriarch/internal/config"
	"matriarch/internal/local/serverconfig"
	"matriarch/internal/local/statedir"
	"matriarch/internal/takeover/patroni"
	"matriarch/internal/util/osuser"
	"matriarch/internal/util/poll"
	"matriarch/pgmanager"
	"matriarch/pgmanager/adopt"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/pgformat"
)

// StepRequest asks a node to carry out a step.
type StepRequest struct {
	Step    Step                  `json:"step"`
	Members map[fsm.NodeID]string `json:"members"` // Patroni's names of the members of the node's group
}

// SurveyRequest selects the slow parts of a survey.
type SurveyRequest struct {
	WithParameters bool `json:"with_parameters,omitempty"` // also with the findings and the Citus metadata
	WithStore      bool `json:"with_store,omitempty"`
}

// Survey describes one host of a Patroni cluster.
type Survey struct {
	Node    fsm.Node        `json:"-"` // The receiver fills this in.
	Member  string          `json:"member"`
	Phase   Phase           `json:"phase"`
	Policy  Policy          `json:"policy"`
	Patroni *patroni.Status `json:"patroni,omitempty"` // nil if Patroni is stopped
	Store   patroni.Store   `json:"store"`

	SavedPause   patroni.PauseState `json:"saved_pause"`
	IsSyncPinned bool               `json:"is_sync_pinned"` // see Record
	WasManaged   bool               `json:"was_managed"`    // see Record
	// WasPrimaryAtHandover means that the server was the primary when Patroni or the agent stopped managing it.
	WasPrimaryAtHandover bool `json:"was_primary_at_handover"`

	Server          Server `json:"server"`
	ServerError     string `json:"server_error,omitempty"` // why Server is empty
	IsServerStopped bool   `json:"is_server_stopped"`

	// LostChanges names what operators have changed under Matriarch, and an undo cannot give to this host's Patroni.
	LostChanges []string `json:"lost_changes,omitempty"`
	// LocksOutStandbys means that the access rules which an undo would write do not admit Patroni's replication role.
	LocksOutStandbys bool `json:"locks_out_standbys,omitempty"`
	// BlocksSlotSync means that Patroni's replication role could not synchronize failover slots after an undo.
	BlocksSlotSync bool `json:"blocks_slot_sync,omitempty"`

	Findings     Findings       `json:"findings,omitempty"`
	Parameters   fsm.Parameters `json:"parameters"`
	Databases    []string       `json:"databases,omitempty"`     // the databases that have Citus
	WorkerGroups []fsm.GroupID  `json:"worker_groups,omitempty"` // according to pg_dist_node
}

// Server is the replication state of a running PostgreSQL server.
type Server struct {
	SystemID  string       `json:"system_id"`
	IsPrimary bool         `json:"is_primary"`
	Timeline  fsm.Timeline `json:"timeline"` // the newest timeline of which the server has WAL
	History   string       `json:"history"`  // a digest of that timeline's history file
	LSN       fsm.LSN      `json:"lsn"`      // the end of the flushed WAL, or on a standby of the replayed WAL

	UpstreamHost      string `json:"upstream_host"` // empty unless the server streams
	UpstreamPort      string `json:"upstream_port"`
	SlotName          string `json:"slot_name"` // the slot through which the server streams
	HasReplayedAllWAL bool   `json:"has_replayed_all_wal"`

	SyncNames   string   `json:"sync_names"`
	Senders     []string `json:"senders"` // the application names of the streaming standbys
	Slots       []string `json:"slots"`
	FreeSlots   int      `json:"free_slots"`
	FreeSenders int      `json:"free_senders"`
	// FailoverSlots names the slots that have the flag failover, and that PostgreSQL therefore copies to the standbys.
	FailoverSlots []string `json:"failover_slots,omitempty"`
	// UsesStateDir means that Matriarch started the server, which therefore reads files in the state directory.
	UsesStateDir bool `json:"uses_state_dir"`
}

const serverSQL = `SELECT json_build_object(
	'system_id', (SELECT system_identifier::text FROM pg_control_system()), 'is_primary', NOT pg_is_in_recovery(),
	'timeline', timeline, 'history', encode(sha256(pg_read_binary_file(
		'pg_wal/' || lpad(upper(to_hex(timeline)), 8, '0') || '.history', 0, 1048576, true)), 'hex'),
	'lsn', CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END - '0/0',
	'upstream_host', r.sender_host, 'upstream_port', r.sender_port::text, 'slot_name', r.slot_name,
	'has_replayed_all_wal', EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'startup'
		AND wait_event IN ('RecoveryWalStream', 'RecoveryRetrieveRetryInterval')),
	'sync_names', current_setting('synchronous_standby_names'),
	'senders', (SELECT json_agg(application_name) FROM pg_stat_replication WHERE state = 'streaming'),
	'slots', (SELECT json_agg(slot_name) FROM pg_replication_slots WHERE NOT temporary),
	'failover_slots', (SELECT json_agg(slot_name) FROM pg_replication_slots s WHERE to_jsonb(s) -> 'failover' = 'true'),
	'free_slots', current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots),
	'free_senders', current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication),
	'uses_state_dir', current_setting('hba_file') = %s)
FROM (SELECT) one_row LEFT JOIN pg_stat_wal_receiver r ON r.status = 'streaming',
	LATERAL (SELECT coalesce(r.received_tli, nullif(` + host.CurrentTimelineSQL + `, 0),
		(SELECT max(('x' || name)::bit(32)::int8) FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$')) AS timeline) t;
`

// Host gives access to Patroni and its server on this host. It logs in to the server as Patroni's superuser, which
// works in every phase.
type Host struct {
	Translation
	Record  Record
	Account osuser.Account
	Client  patroni.Client
	Status  *patroni.Status // nil if Patroni is stopped
	Dynamic patroni.Config
	Adopter *adopt.Adopter

	HookRights patroni.HookRights // Only the commands check and prepare determine it.
}

// OpenHost reads Patroni's configuration and status, and translates them on top of base. The argument adopter belongs
// to the running node, and is nil if there is none yet.
func OpenHost(
	ctx context.Context, as osuser.Account, record Record, base config.Config, adopter *adopt.Adopter,
) (*Host, error) {
	local, err := record.Service.ReadConfig(as)
	if err != nil {
		return nil, err
	}
	h := &Host{Record: record, Account: as, Client: patroni.Client{Config: local, Account: as}, Dynamic: record.Dynamic}
	if record.Phase != Managed && record.Service.IsRunning(as) {
		if err := h.awaitPatroni(ctx); err != nil {
			return nil, err
		}
	}
	h.Translation = Translate(base, local, h.Dynamic, record.PGListen)
	if adopter == nil {
		adopter, err = newAdopter(h.Config)
		if err != nil {
			return nil, cmp.Or(h.Findings.Err(), err)
		}
	}
	h.Adopter = new(*adopter)
	h.Adopter.Login, h.Adopter.AllowsStandby = h.Effective.BuildSuperuserLogin(as.Name), true
	return h, nil
}

// askPatroni reads the status and the dynamic configuration from the running Patroni. After an error, h is unchanged.
func (h *Host) askPatroni(ctx context.Context) error {
	status, err := h.Client.FetchStatus(ctx)
	if err != nil {
		return err
	}
	dynamic, err := h.Client.FetchDynamicConfig(ctx)
	if err == nil {
		h.Status, h.Dynamic = &status, dynamic
	}
	return err
}

// apiTimeout is how long Patroni's process may run without its REST API, while it starts or exits.
const apiTimeout = 5 * time.Second

// awaitPatroni repeats askPatroni until apiTimeout has passed, because Patroni may be starting or exiting. It also
// returns nil once Patroni has exited at the takeover's request.
func (h *Host) awaitPatroni(ctx context.Context) error {
	deadline := time.Now().Add(apiTimeout)
	return poll.Until(ctx, poll.Interval, func() (bool, error) {
		err := h.askPatroni(ctx)
		switch {
		case err == nil:
			return true, nil
		case h.Record.Phase == PatroniStopped && !h.Record.Service.IsRunning(h.Account):
			return true, nil
		case time.Now().After(deadline):
			return false, err
		}
		return false, nil
	})
}

// newAdopter returns an Adopter that can only inspect, because its passwords are not the cluster's.
func newAdopter(cfg config.Config) (*adopt.Adopter, error) {
	server, err := serverconfig.WithPasswords(cfg.Complete(), statedir.NewPassword(), statedir.NewPassword())
	if err != nil {
		return nil, err
	}
	pg, err := pgmanager.New(server, slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, err
	}
	return pg.Adopter, nil
}

// RunSQL runs statements on the server as Patroni's superuser, and returns their output.
func (h *Host) RunSQL(ctx context.Context, sql string) (string, error) {
	return h.Adopter.Psql(ctx, h.LocateServer(), h.Adopter.Host.SessionSettings("psql"), sql)
}

// LocateServer returns an Adoption that has only the address of the running server.
func (h *Host) LocateServer() adopt.Adoption {
	return adopt.Adoption{Running: true, SocketDir: h.Config.Complete().PostgreSQL.SocketDir, Port: h.Adopter.Host.Port}
}

// ReadServer queries the server's replication state.
func (h *Host) ReadServer(ctx context.Context) (s Server, err error) {
	text, err := h.RunSQL(ctx, fmt.Sprintf(serverSQL, pgformat.QuoteLiteral(h.Adopter.Host.HBAFile())))
	if err == nil {
		err = json.Unmarshal([]byte(text), &s)
	}
	if err != nil {
		return s, fmt.Errorf("could not query PostgreSQL as Patroni's superuser: %w", err)
	}
	return s, nil
}

// Survey describes the host. A server that does not answer is reported in Survey.ServerError. With parameters, Survey
// also completes h.Config and h.Record with the server's paths.
func (h *Host) Survey(ctx context.Context, r SurveyRequest) (s Survey, err error) {
	s = Survey{Member: h.Effective["name"], Phase: h.Record.Phase, Policy: h.Policy, Patroni: h.Status}
	s.WasPrimaryAtHandover, s.IsSyncPinned = h.Record.Role.IsPrimary, h.Record.IsSyncPinned
	s.SavedPause, s.WasManaged = h.Client.ReadSavedPauseState(), h.Record.WasManaged
	if r.WithStore {
		s.Store, err = h.Record.Service.ReadStore(ctx, h.Account, h.Config.Node.Group)
		if err != nil {
			return s, err
		}
	}
	if _, isRunning := h.Adopter.Host.Postmaster.Running(); !isRunning {
		s.IsServerStopped, s.ServerError = true, "PostgreSQL is not running"
		return s, nil
	}
	if r.WithParameters {
		err = h.inspectServer(ctx, &s)
	} else {
		s.Server, err = h.ReadServer(ctx)
	}
	if err != nil {
		s.ServerError = err.Error()
	}
	return s, nil
}

func (h *Host) inspectServer(ctx context.Context, s *Survey) error {
	s.Findings = slices.Clone(h.Findings)
	a, err := h.Adopter.Inspect(ctx)
	if err != nil {
		return err
	}
	certs := &h.Config.Certificates
	certs.CertFile = a.TLS.CertFile
	certs.KeyFile = a.TLS.KeyFile
	certs.CAFile = a.TLS.CAFile
	certs.CRLFile = a.TLS.CRLFile
	h.Config.PostgreSQL.SocketDir, h.Record.ConfFile = a.SocketDir, a.ConfigFile
	h.Record.HBAFile, h.Record.IdentFile = a.HBAFile, a.IdentFile
	h.Record.ConfigDigest = digest([]any{
		Translate(config.Default(), h.Client.Config, h.Dynamic, "").Config, a.TLS, a.SocketDir, a.ConfigFile,
		h.Effective[walKey],
	})
	s.Server, err = h.ReadServer(ctx)
	if err != nil {
		return err
	}
	s.Parameters = fsm.Parameters{Values: maps.Clone(a.Parameters), HBA: a.HBA, Ident: a.Ident}
	if command := h.Effective["postgresql.recovery_conf.restore_command"]; command != "" {
		s.Parameters.Values["restore_command"] = command // Patroni writes it only on a standby.
	}
	classifyParameters(s, a, h.Effective)
	classifySlots(s, h.Adopter.Host.Tools().Version)
	h.checkAccess(ctx, &s.Findings)
	h.Config.PostgreSQL.WALDir = h.Effective[walKey]
	var roles []string
	if s.Server.IsPrimary {
		roles, err = h.listRolesWithoutPassword(ctx, a)
		err = errors.Join(err, h.inspectDatabases(ctx, a, s))
	}
	h.classifySurroundings(ctx, s, roles)
	if s.Server.UsesStateDir {
		s.Findings.add(Refused, Parameter, "hba_file", "the server still reads the files of a takeover that was "+
			"undone: restart it with 'patronictl restart'")
	}
	s.Findings.sort()
	return err
}

// inspectDatabases reads a primary's Citus metadata, and refuses roles and schemas that have Matriarch's names.
func (h *Host) inspectDatabases(ctx context.Context, a adopt.Adoption, s *Survey) error {
	if h.Config.Citus.Enabled {
		var topology citus.Topology
		text, err := h.Adopter.QueryCitus(ctx, a, citus.LayoutSQL)
		if err == nil {
			err = json.Unmarshal(text, &topology)
		}
		if err != nil {
			return err
		}
		s.Databases, s.WorkerGroups = topology.Databases(), topology.Workers()
	}
	if err := h.Adopter.CheckReservedNames(ctx, a, s.Databases); err != nil {
		s.Findings.add(Refused, Parameter, "reserved names", "%v", err)
	}
	return nil
}

const walKey = "postgresql.basebackup.waldir"

// checkAccess refuses a Patroni that cannot be paused, and paths that PostgreSQL's account has no right to. That
// account can often edit Patroni's file, whereas root trusts the node's file.
func (h *Host) checkAccess(ctx context.Context, findings *Findings) {
	if h.Status != nil {
		if err := h.Client.CheckMayPause(ctx); err != nil {
			findings.add(Refused, LocalFile, "restapi", "Patroni cannot be paused from this host: %v", err)
		}
	}
	for _, key := range []string{"restapi.certfile", "restapi.keyfile", "restapi.cafile"} {
		if path := h.Effective[key]; path != "" {
			if err := h.Adopter.CheckFile(path); err != nil {
				findings.add(Refused, LocalFile, key, "%v", err)
			}
		}
	}
	dirs := map[string]string{"postgresql.config_dir": filepath.Dir(h.Record.ConfFile), walKey: h.Effective[walKey]}
	for key, dir := range dirs {
		if info, err := h.Account.Stat(dir); dir != "" && (err != nil || osuser.Owner(info) != h.Account.UID) {
			findings.add(Refused, LocalFile, key, "%s must be a directory that user %s owns", dir, h.Account.Name)
		}
	}
	if dir := h.Effective["postgresql.bin_dir"]; dir != "" {
		if err := h.Account.CheckControls(dir); err != nil {
			findings.add(Refused, LocalFile, "postgresql.bin_dir", "%v", err)
		}
	}
	if dir := filepath.Dir(h.Config.PostgreSQL.DataDir); dir == "/etc" || dir == "/usr" || dir == "/home" {
		findings.add(Refused, LocalFile, "postgresql.data_dir", "Matriarch would need write access to all of %s", dir)
	}
}
