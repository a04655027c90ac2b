package metrics

import (
	"cmp"
	"time"

	"matriarch/fsm"
)

// Patroni holds a node's values for the Patroni-compatible patroni_* metrics. As in Patroni, a time or a WAL position
// that does not apply is exported as 0.
type Patroni struct {
	Version           int // the emulated version of Patroni: 40104 for 4.1.4
	PostgresRunning   bool
	PostmasterStart   time.Time
	Primary           bool
	Replica           bool
	SyncStandby       bool
	QuorumStandby     bool
	Location          fsm.LSN // of a primary
	ReceivedLocation  fsm.LSN // of a standby
	ReplayedLocation  fsm.LSN // of a standby
	ReplayedTime      time.Time
	ReplayPaused      bool
	Streaming         bool
	InArchiveRecovery bool
	ServerVersion     int  // as server_version_num, for instance 150020
	ClusterUnlocked   bool // no member holds the group's lease
	FailsafeActive    bool
	Timeline          fsm.Timeline
	ConsensusSeen     time.Time // the last contact with the Raft leader
	PendingRestart    bool
	Paused            bool
	State             PostgresState
}

// PostgresState is the state of a PostgreSQL server, numbered as in the metric patroni_postgres_state.
type PostgresState int

// These are the states that Matriarch reports, with Patroni's numbers.
const (
	StateInitDB          PostgresState = 0
	StateCreatingReplica PostgresState = 4
	StateRunning         PostgresState = 5
	StateStarting        PostgresState = 6
	StateStopped         PostgresState = 12
)

// stateNames holds the text that Patroni's API shows in the key "state" for each PostgresState.
var stateNames = map[PostgresState]string{
	StateInitDB: "initializing new cluster", StateCreatingReplica: "creating replica", StateRunning: "running",
	StateStarting: "starting", StateStopped: "stopped",
}

// String returns the text that Patroni's API has for the state.
func (s PostgresState) String() string {
	return cmp.Or(stateNames[s], "unknown")
}

// collectPatroni exports the patroni_* metrics. For compatibility it uses the same metric types as Patroni, so WAL
// positions and the timeline are counters rather than gauges.
func collectPatroni(e emitter, p Patroni) {
	e.gauge("patroni_version", float64(p.Version), "Version of Patroni whose REST API and metrics Matriarch emulates.")
	e.boolGauge("patroni_postgres_running", p.PostgresRunning, "1 if PostgreSQL is running, else 0.")
	e.gauge("patroni_postmaster_start_time", unixSeconds(p.PostmasterStart), "Unix time at which PostgreSQL started.")
	e.boolGauge("patroni_primary", p.Primary, "1 if this node is the primary and holds the lease, else 0.")
	e.counter("patroni_xlog_location", uint64(p.Location),
		"Current position of the WAL on the primary, 0 on a standby.")
	e.boolGauge("patroni_standby_leader", false, "Always 0, because no node follows a foreign server.")
	e.boolGauge("patroni_replica", p.Replica, "1 if this node is a standby, else 0.")
	e.boolGauge("patroni_sync_standby", p.SyncStandby, "1 if this node is a synchronous standby, else 0.")
	e.boolGauge("patroni_quorum_standby", p.QuorumStandby, "1 if this node is a quorum standby, else 0.")
	e.counter("patroni_xlog_received_location", uint64(p.ReceivedLocation),
		"Position up to which a standby has received the WAL, 0 on the primary.")
	e.counter("patroni_xlog_replayed_location", uint64(p.ReplayedLocation),
		"Position up to which a standby has replayed the WAL, 0 on the primary.")
	e.gauge("patroni_xlog_replayed_timestamp", unixSeconds(p.ReplayedTime),
		"Unix time of the last replayed commit, 0 if there is none.")
	e.boolGauge("patroni_xlog_paused", p.ReplayPaused, "1 if replay is paused, else 0.")
	e.boolGauge("patroni_postgres_streaming", p.Streaming, "1 if PostgreSQL streams from another server, else 0.")
	e.boolGauge("patroni_postgres_in_archive_recovery", p.InArchiveRecovery,
		"1 if PostgreSQL is replaying archived or delayed WAL without streaming, else 0.")
	e.gauge("patroni_postgres_server_version", float64(p.ServerVersion),
		"Version of PostgreSQL, 0 if it is not running.")
	e.boolGauge("patroni_cluster_unlocked", p.ClusterUnlocked,
		"1 if no member holds the lease of this node's group, else 0.")
	e.boolGauge("patroni_failsafe_mode_is_active", p.FailsafeActive, "1 if failsafe mode is active, else 0.")
	e.counter("patroni_postgres_timeline", uint64(p.Timeline),
		"Timeline of this node's PostgreSQL, 0 if it is unknown.")
	e.gauge("patroni_dcs_last_seen", unixSeconds(p.ConsensusSeen),
		"Unix time of this node's last contact with the Raft leader.")
	e.boolGauge("patroni_pending_restart", p.PendingRestart, "1 if a changed parameter requires a restart, else 0.")
	e.boolGauge("patroni_is_paused", p.Paused, "1 if automatic actions are suspended, else 0.")
	e.gauge("patroni_postgres_state", float64(p.State),
		"State of PostgreSQL: 0 is initializing, 4 cloning, 5 running, 6 starting, 12 stopped.")
}
