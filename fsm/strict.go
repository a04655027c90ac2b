package fsm

import "strconv"

// StrictAuto is the default of the setting strict. See State.MinStandbys.
const StrictAuto = "auto"

// StrictAutoProtocol is the protocol version from which the default of strict differs from false.
const StrictAutoProtocol = 4

// MinStandbys returns the number of standbys below which the given primary of a group must not lower the number that
// its commits wait for. That is synchronous_node_count with strict=true, and 0 with strict=false.
//
// By default it is 1 if the primary has two standbys that could be synchronous, so that the loss of one standby stops
// nothing. That minimum only keeps a synchronous set from becoming empty. A group that is new or restored therefore
// opens without a standby, and has the minimum from its first synchronous standby on.
func (s *State) MinStandbys(g Group, primary NodeID) int {
	switch {
	case g.IsStrict():
		return g.RequiredStandbys()
	case g.StrictOff || g.Mode == Off || g.Sync.Unknown || g.Sync.Target().K == 0 && !g.AwaitsStandby:
		return 0
	case s.Cluster.ActiveProtocol < StrictAutoProtocol || !s.Cluster.Takeover.Stage.ManagesAllServers():
		return 0
	case s.CountPossibleSyncStandbys(g.ID, primary, "") < 2:
		return 0
	}
	return 1
}

// applyStrictAuto makes the default of strict take effect at once for a primary that commits alone, although it has two
// standbys. Its commits then wait, as they would have under that default.
func (s *State) applyStrictAuto(g Group) Group {
	g.AwaitsStandby = g.IsSyncEstablished() && g.Sync.Target().K == 0 && s.WouldAwaitStandby(g, g.Lease.Holder)
	return g
}

// WouldAwaitStandby reports whether the group has strict=auto, and enough standbys for that to keep the given primary
// from committing alone.
func (s *State) WouldAwaitStandby(g Group, primary NodeID) bool {
	return !g.Strict && !g.StrictOff && g.Mode != Off && s.CountPossibleSyncStandbys(g.ID, primary, "") >= 2
}

// withoutStrictAuto returns the command with strict=false in place of strict=auto. Before StrictAutoProtocol, that is
// how every node restores the default.
func withoutStrictAuto(c Command) Command {
	switch c := c.(type) {
	case GroupSet:
		if c.Values["strict"] == StrictAuto {
			c.Values = cloneWith(c.Values, "strict", "false")
		}
		return c
	case ConfigChange:
		if c.Group != nil {
			c.Group = new(withoutStrictAuto(*c.Group).(GroupSet))
		}
		return c
	}
	return c
}

// NeedsStandby reports whether the commits of the group's lease holder wait if no standby is left.
func (s *State) NeedsStandby(g Group) bool { return s.MinStandbys(g, g.Lease.Holder) > 0 }

// CountPossibleSyncStandbys counts the members that could be synchronous standbys of the given primary, apart from the
// member except. Members that are down or stopped count. A new member counts once its first clone has reported WAL.
// A delayed standby does not count, because it can follow a new primary only after its delay.
func (s *State) CountPossibleSyncStandbys(g GroupID, primary, except NodeID) (count int) {
	for _, n := range s.Members(g) {
		n.Tags.NoSync = n.Tags.NoSync && !n.IsNoSyncForStop
		isPossible := !s.EffectiveTags(n).NoSync && n.Report.Flushed.LSN != 0 && n.Report.Delay == ""
		if n.ID != primary && n.ID != except && isPossible {
			count++
		}
	}
	return count
}

// strictValue returns the parser and formatter of the setting strict.
func strictValue(g *Group) settingValue {
	return settingValue{
		Get: func() string {
			if !g.Strict && !g.StrictOff {
				return StrictAuto
			}
			return strconv.FormatBool(g.Strict)
		},
		set: func(text string) error {
			isOn, err := strconv.ParseBool(text)
			if err != nil && text != StrictAuto {
				return mustBe(false, text, "auto, true or false")
			}
			g.Strict = isOn
			g.StrictOff = !isOn && text != StrictAuto
			return nil
		},
	}
}
