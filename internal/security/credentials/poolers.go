package credentials

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/internal/ops"
	"matriarch/internal/security/certificates"
	"matriarch/internal/util/message"
	"matriarch/internal/util/poll"
)

const (
	// poolerTimeout is how long a CA rotation waits for the operator to reload the connection poolers.
	poolerTimeout  = 5 * time.Minute
	poolerInterval = 2 * time.Second
)

// awaitPoolers waits until the connection pooler of each database node accepts clients of the new CA. If mustPresent is
// set, the poolers must also present certificates from that CA. A pooler reads its certificates only when the operator
// reloads it, and the next step of the rotation would otherwise make all distributed queries fail. With the option
// Force, awaitPoolers skips the nodes that do not answer.
func (c *CARotation) awaitPoolers(ctx context.Context, ca caKeyPair, mustPresent bool) error {
	ctx, cancel := context.WithTimeout(ctx, poolerTimeout)
	defer cancel()
	s, err := ReadNewestState(ctx, c.r.Client)
	if err != nil || s.Cluster.Settings.CitusPoolPort == 0 {
		return err
	}
	waiting, announced := s.Servers(), 0
	var lastFailure error
	err = poll.Until(ctx, poolerInterval, func() (bool, error) {
		waiting = slices.DeleteFunc(waiting, func(n fsm.Node) bool {
			request := certificates.PoolerRequest{CA: ca.forNode(n.ID).fingerprint, MustPresent: mustPresent}
			_, err := certificates.CheckPooler.Send(ctx, c.r.Client, n, request)
			if ctx.Err() != nil {
				return false
			}
			if err == nil || c.o.Force && !(ops.NodeErrors{err}).HasRefusal() {
				return true
			}
			lastFailure = err
			return false
		})
		if len(waiting) > 0 && len(waiting) != announced && ctx.Err() == nil {
			announced = len(waiting)
			c.r.Notifyf("waiting for a RELOAD of the connection pool on %s", joinNames(waiting))
		}
		return len(waiting) == 0, nil
	})
	if err == nil {
		return nil
	}
	return message.Errorf("the CA rotation stopped before a step that would break the connection pool on %s (%s):"+
		"\nHINT: run 'matriarch ca rotate' again and RELOAD the pools when it asks, or first run 'matriarch config "+
		"set citus_pool_port=0'", joinNames(waiting), ops.EscapeUnprintable(cmp.Or(lastFailure, err).Error()))
}

func joinNames(nodes []fsm.Node) string {
	names := make([]string, len(nodes))
	for i, n := range nodes {
		names[i] = ops.EscapeUnprintable(n.Name)
	}
	return strings.Join(names, ", ")
}
