package sim

import (
	"os"
	"path/filepath"
)

// raftDamage is a way in which a machine loses entries of its Raft log.
type raftDamage string

const (
	raftDirDeleted   raftDamage = "its Raft directory is deleted"
	raftStoreEmptied raftDamage = "its raft.db is truncated to 0 bytes"
	raftStoreOlder   raftDamage = "its raft.db is replaced by an older copy"
)

func (m *machine) raftDir() string   { return filepath.Join(m.w.dir, m.name) }
func (m *machine) raftStore() string { return filepath.Join(m.raftDir(), "raft.db") }

// watermarkFile returns "" if ruleRaftLog is removed, so that a node cannot detect that its Raft log has lost entries.
func (m *machine) watermarkFile() string {
	if m.w.isRemoved(ruleRaftLog) {
		return ""
	}
	return m.raftDir() + ".applied"
}

// copyRaftLog saves a copy of the Raft store of a machine whose agent has exited.
func (m *machine) copyRaftLog() {
	data, err := os.ReadFile(m.raftStore())
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	if err != nil {
		m.w.violate("%s: could not copy the Raft log: %v", m.name, err)
	}
	m.raftCopy = data
}

// damageRaftLog damages the store of a machine whose agent has ended.
func (m *machine) damageRaftLog(damage raftDamage) {
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	m.w.recordFaultLocked("%s: %s", m.name, damage)
	var err error
	switch damage {
	case raftDirDeleted:
		err = os.RemoveAll(m.raftDir())
	case raftStoreEmptied:
		err = os.Truncate(m.raftStore(), 0)
	case raftStoreOlder:
		err = os.WriteFile(m.raftStore(), m.raftCopy, 0o600)
	}
	if err != nil {
		m.w.violate("%s: could not damage the Raft log: %v", m.name, err)
	}
}

// loseRaftLog cuts a machine's power and destroys its Raft log, provided that the cluster can recover automatically. It
// never restores an older copy, because the watermark does not reveal a copy that is missing only unapplied entries or
// a vote.
func (n *nemesis) loseRaftLog(m *machine) {
	if !n.reserve(m, "power cut") {
		return
	}
	if !n.w.reserveRaftLogLoss(m) {
		n.release(m)
		return
	}
	damage := raftDirDeleted
	if n.chance(0.5) {
		damage = raftStoreEmptied
	}
	n.switchOff(m, n.randomOutage(), func() { m.damageRaftLog(damage) })
}

// reserveRaftLogLoss reports whether a majority of intact voters remains if the victim loses its log, and if so records
// the loss.
func (w *World) reserveRaftLogLoss(victim *machine) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	intact := 0
	for _, m := range w.machines {
		if m.agent != nil && m.agent != m.raftLogLostBy && m.agent.node.Status().LogLoss == "" {
			m.raftLogLostBy = nil
		}
		if m != victim && m.raftLogLostBy == nil {
			intact++
		}
	}
	if intact <= len(w.machines)/2 || victim.agent == nil {
		return false
	}
	// A node votes only for the voters in its own log. If it has missed the addition of one, it may need the victim.
	for _, m := range w.machines {
		if m.raftLogLostBy == nil && m.countKnownVoters() < len(w.machines) {
			return false
		}
	}
	victim.raftLogLostBy = victim.agent
	return true
}

// countKnownVoters returns the number of voters that the machine's current or last agent knows. The mutex is held.
func (m *machine) countKnownVoters() int {
	if m.agent == nil {
		return m.votersAtKill
	}
	return m.agent.countVoters()
}

func (p *process) countVoters() (voters int) {
	for _, suffrage := range p.node.Status().Suffrage {
		if suffrage == "voter" {
			voters++
		}
	}
	return voters
}
