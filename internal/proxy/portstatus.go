package proxy

import (
	"encoding/binary"
	"encoding/json"
	"io"
	"time"

	"matriarch/fsm"
)

// PortStatus is what a port of the proxy reports to a gateway, which needs no login for that (decision 131). Gateways
// are upgraded separately from the nodes, so fields may be added but must not change.
type PortStatus struct {
	ClusterID  string `json:"cluster_id"`
	CanServe   bool   `json:"can_serve"` // The port has a server for new sessions.
	IsStopping bool   `json:"is_stopping,omitempty"`
	IsFull     bool   `json:"is_full,omitempty"` // A limit on connections would refuse this client a session.
	// ToleratedSilence is the cluster's setting tolerated_silence.
	ToleratedSilence time.Duration `json:"tolerated_silence,omitempty"`

	// The following fields are set only while the node knows a primary, and never by the port for workers. The port for
	// standbys sets only Epoch, because its sessions survive a failover.
	Epoch           fsm.Epoch `json:"epoch,omitzero"`
	IsPrimaryHost   bool      `json:"is_primary_host,omitempty"`
	IsAfterFailover bool      `json:"is_after_failover,omitempty"` // No session has survived from an earlier epoch.
}

// RequestStatus asks the port at the other end of a new connection for its status.
func RequestStatus(conn io.ReadWriter) (status PortStatus, err error) {
	const maxStatusLen = 4 << 10
	request := binary.BigEndian.AppendUint32(nil, packetHeaderLen)
	if _, err := conn.Write(binary.BigEndian.AppendUint32(request, codeStatus)); err != nil {
		return status, err
	}
	err = json.NewDecoder(io.LimitReader(conn, maxStatusLen)).Decode(&status)
	return status, err
}

func (l *listener) readStatus(isFull bool) PortStatus {
	status := PortStatus{
		ClusterID: l.source.ClusterID(), ToleratedSilence: l.source.ToleratedSilence(),
		IsStopping: l.stopping.Err() != nil, IsFull: isFull,
	}
	for _, t := range l.balancer.listTargets() {
		status.CanServe = status.CanServe || !t.Draining
	}
	if l.Kind == Worker {
		return status
	}
	for _, t := range l.source.Targets(Primary) {
		status.Epoch = t.Epoch
		if l.Kind == Primary {
			status.IsPrimaryHost = t.IsLocal
			status.IsAfterFailover = t.PromotedBy == "" && t.Operation == ""
		}
	}
	return status
}
