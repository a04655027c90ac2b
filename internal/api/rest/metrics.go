package rest

import (
	"net/http"

	"matriarch/internal/api/metrics"
	"matriarch/internal/ops/admin"
	"matriarch/internal/view"
)

func patroniMetrics(st view.Status) metrics.Patroni {
	_, isMember := st.OwnNode()
	g := ownGroup(st)
	p := metrics.Patroni{
		Version: patroniVersionNumber, ConsensusSeen: lastSeen(st), State: postgresState(st),
		Primary: isOpenPrimary(st), ClusterUnlocked: isMember && !g.HasHolder(), Paused: g.IsPaused(),
		PostgresRunning: isRunning(st),
	}
	if st.Self == nil {
		return p
	}
	r, pg := st.Self.Report, st.Self.Postgres
	p.FailsafeActive, p.PendingRestart = isFailsafeActive(st.Self), r.PendingRestart
	p.PostmasterStart = st.Self.Processes.PostmasterStarted
	if !pg.Reachable {
		return p
	}
	p.ServerVersion, p.Timeline = r.PGVersion, r.Timeline
	if !pg.InRecovery {
		p.Location = r.Replay
		return p
	}
	p.Replica = true
	p.Streaming = pg.Streaming
	p.InArchiveRecovery = !pg.Streaming && r.IsFollowing()
	p.ReceivedLocation, p.ReplayedLocation = r.Receive, r.Replay
	p.ReplayPaused, p.ReplayedTime = pg.Replay.Paused, pg.Replay.At
	p.QuorumStandby, p.SyncStandby = hasRole(st, view.RoleQuorumStandby), hasRole(st, view.RoleSyncStandby)
	return p
}

func (s *Server) serveMetrics(w http.ResponseWriter, r *http.Request) {
	if !s.mayReadPublicFields(r) && !s.authenticate(w, r) {
		return
	}
	st := admin.ReadSettledStatus(r.Context(), s.cfg.Source)
	m := s.cfg.Metrics
	if n, _ := st.OwnNode(); !n.IsArbiter() { // An arbiter has no PostgreSQL.
		m.SetPatroni(patroniMetrics(st))
	}
	m.SetStatus(st)
	m.Handler().ServeHTTP(w, r)
}
