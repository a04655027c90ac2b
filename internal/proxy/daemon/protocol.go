package daemon

import (
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"matriarch/internal/proxy"
	"matriarch/internal/proxy/access"
	"matriarch/internal/proxy/login"
)

// The agent calls these methods.
const (
	describe  method[none, Config] = "describe" // A retired process has no listeners.
	setRoutes method[Routes, none] = "set_routes"
	drain     method[none, none]   = "drain"
	retire    method[none, none]   = "retire"
	shutDown  method[none, none]   = "shut_down"

	holdSessions method[proxy.HoldRequest, proxy.HoldResult] = "hold_sessions"
	listSessions method[none, proxy.SessionList]             = "list_sessions"
	cancelQuery  method[[]byte, bool]                        = "cancel_query"
)

// The proxy process calls these methods.
const (
	checkStopping   method[proxy.Target, bool]                        = "check_stopping"
	reportStats     method[[]proxy.ListenerStats, none]               = "report_stats"
	fetchVerifier   method[proxy.VerifierRequest, login.Verifier]     = "fetch_verifier"
	broadcastCancel method[[]byte, bool]                              = "broadcast_cancel"
	askAboutBackend method[proxy.BackendQuestion, proxy.BackendReply] = "ask_about_backend"
	fetchPolicy     method[string, access.Policy]                     = "fetch_policy"
)

// Config is everything that is fixed for the life of a proxy process. The process reads it from standard input.
type Config struct {
	Listeners []proxy.Listener `json:"listeners"`
	ClusterID string           `json:"cluster_id"`
	LogLevel  string           `json:"log_level"`
	LogFormat string           `json:"log_format"`
	Program   string           `json:"program"` // identifies the executable file; set by Open
}

// Routes says where the proxy sends clients.
type Routes struct {
	// Incarnation and Index identify the cluster state. A restarted agent begins with an older one, which is ignored.
	Incarnation uint64                        `json:"incarnation"`
	Index       uint64                        `json:"index"`
	Targets     map[proxy.Kind][]proxy.Target `json:"targets"`
	// TTL is how long the proxy accepts new clients without an agent.
	TTL              time.Duration `json:"ttl"`
	ToleratedSilence time.Duration `json:"tolerated_silence,omitempty"`
	UpgradeWaitLimit time.Duration `json:"upgrade_wait_limit,omitempty"`
	// Certificates is empty if all sessions pass through.
	Certificates proxy.CertificateFiles `json:"certificates,omitzero"`
}

func (r Routes) isOlderThan(other Routes) bool {
	return r.Incarnation < other.Incarnation || r.Incarnation == other.Incarnation && r.Index < other.Index
}

// A process inherits its Unix socket as controlFD, and its ports as the following descriptors.
const (
	controlFD = 3
	maxPorts  = 3
)

// sendPorts writes the first byte of a link, which carries the descriptors of the process's open ports.
func sendPorts(conn *net.UnixConn, ports []*os.File) error {
	var rights []byte
	for _, port := range ports {
		rights = append(rights, unix.UnixRights(int(port.Fd()))...)
	}
	_, _, err := conn.WriteMsgUnix([]byte{0}, rights, nil)
	return err
}

func receivePorts(conn *net.UnixConn) (ports []*os.File, err error) {
	rights := make([]byte, unix.CmsgSpace(4*maxPorts))
	_, size, _, _, err := conn.ReadMsgUnix(make([]byte, 1), rights)
	if err != nil {
		return nil, fmt.Errorf("the proxy process does not answer: %w", err)
	}
	messages, err := unix.ParseSocketControlMessage(rights[:size])
	for _, m := range messages {
		descriptors, _ := unix.ParseUnixRights(&m) // Other messages have no descriptors.
		for _, fd := range descriptors {
			ports = append(ports, os.NewFile(uintptr(fd), "proxy port"))
		}
	}
	return ports, err
}

func closeFiles(files []*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}
