package sim

import "matriarch/fsm"

// overrideSync changes the synchronous_standby_names of a primary behind its agent's back, as ALTER SYSTEM does.
func (m *machine) overrideSync(pair fsm.SyncSet) {
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	p := m.server.proc
	if p == nil || p.dead || !p.primary {
		return
	}
	m.w.recordFaultLocked("%s: synchronous_standby_names is set to %d of %v", m.name, pair.K, pair.S)
	p.isSyncOverridden = true
	c := p.conf
	if c.AwaitsPromotion {
		c = c.Detached()
		c.Epoch = p.epoch
	}
	c.Sync, c.Order = pair, nil
	p.reload(c)
}
