package fsm

import (
	"errors"
	"time"
)

// Simulate applies commands to a copy of the state, as if they entered the Raft log at the given time. It returns the
// first refusal, or else a successful Result. The error reports a command that cannot be encoded.
func (s *State) Simulate(at time.Time, commands ...Command) (Result, error) {
	for _, c := range commands {
		c, err := AdaptToProtocol(c, s.Cluster.ActiveProtocol)
		if newer, ok := errors.AsType[*ProtocolError](err); ok {
			return newer.Refusal(), nil
		}
		if err != nil {
			return Result{}, err
		}
		data, err := Encode(c, "", at)
		if err != nil {
			return Result{}, err
		}
		var res Result
		s, res = Apply(s, s.Index+1, data)
		if !res.OK {
			return res, nil
		}
	}
	return done, nil
}

// Refusals returns all preconditions of an OperationPut, a MaintenanceSet or an UpgradeBegin that the state does not
// meet. Applying the command reports only the first. The result is empty for any other command, and for a group that
// does not exist.
func (s *State) Refusals(c Command) []Result {
	switch c := c.(type) {
	case OperationPut:
		if g, ok := s.Groups[c.Group]; ok {
			return c.listRefusals(s, g)
		}
	case UpgradeBegin:
		return c.listRefusals(s)
	case MaintenanceSet:
		if g, ok := s.Groups[c.Group]; ok {
			return c.listRefusals(s, g)
		}
	}
	return nil
}
