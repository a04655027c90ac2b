package patroni

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"matriarch/internal/config"
	"matriarch/internal/util/message"
	"matriarch/internal/util/osuser"
)

const requestTimeout = 15 * time.Second

// Client calls the REST API of the Patroni on this host.
type Client struct {
	Config  Config
	Account osuser.Account
}

// Status is what a running Patroni reports about itself and its group.
type Status struct {
	IsPaused          bool     `json:"pause"` // The REST API has seen the pause; see PauseState.
	HasPendingRestart bool     `json:"pending_restart"`
	Members           []Member `json:"members"`
	Program           struct {
		Version string `json:"version"`
	} `json:"patroni"`

	ScheduledRestart    json.RawMessage `json:"scheduled_restart,omitempty"`
	ScheduledSwitchover json.RawMessage `json:"scheduled_switchover,omitempty"`
}

// Member is one entry of GET /cluster.
type Member struct {
	Name  string `json:"name"`
	Role  string `json:"role"`
	State string `json:"state"`
}

// These are values of Member.Role.
const (
	Leader        = "leader"
	SyncStandby   = "sync_standby"
	QuorumStandby = "quorum_standby"
)

// IsSynchronous reports whether Patroni counts the member as a synchronous standby.
func (m Member) IsSynchronous() bool { return m.Role == SyncStandby || m.Role == QuorumStandby }

// RoleOf returns the role of the member with the given name, or "".
func (s Status) RoleOf(name string) string {
	if i := slices.IndexFunc(s.Members, func(m Member) bool { return m.Name == name }); i >= 0 {
		return s.Members[i].Role
	}
	return ""
}

// Leader returns the name of the member that holds Patroni's leader lock, or "".
func (s Status) Leader() string {
	if i := slices.IndexFunc(s.Members, func(m Member) bool { return m.Role == Leader }); i >= 0 {
		return s.Members[i].Name
	}
	return ""
}

// IsVersion3 reports whether Patroni is older than version 4. It then keeps no rows for standbys in pg_dist_node, and
// passes the role master to the callbacks of a primary.
func (s Status) IsVersion3() bool { return strings.HasPrefix(s.Program.Version, "3.") }

// FetchStatus combines the answers to GET /cluster and GET /patroni.
func (c Client) FetchStatus(ctx context.Context) (s Status, err error) {
	for _, path := range []string{"/cluster", "/patroni"} {
		s.IsPaused = false // Only /patroni says whether this member has seen the pause.
		body, err := c.call(ctx, http.MethodGet, path, nil)
		if err != nil {
			return s, err
		}
		if err := json.Unmarshal(body, &s); err != nil {
			return s, fmt.Errorf("could not decode Patroni's answer to GET %s: %w", path, err)
		}
	}
	return s, nil
}

// FetchDynamicConfig returns the group's configuration in Patroni's store.
func (c Client) FetchDynamicConfig(ctx context.Context) (Config, error) {
	body, err := c.call(ctx, http.MethodGet, "/config", nil)
	if err != nil {
		return nil, err
	}
	dynamic, err := ParseConfig(body)
	if mode := dynamic[suspendedModeKey]; mode != "" { // A call of ResetSyncKey is running, or was interrupted.
		dynamic["synchronous_mode"] = mode
	}
	return dynamic, err
}

// CheckMayPause returns an error unless Patroni accepts a change of its configuration from this client. The request
// removes a key that does not exist, so Patroni writes nothing.
func (c Client) CheckMayPause(ctx context.Context) error {
	_, err := c.call(ctx, http.MethodPatch, "/config", []byte(`{"matriarch_permission_check": null}`))
	return err
}

func (c Client) call(ctx context.Context, method, path string, body []byte) ([]byte, error) {
	tlsConfig, err := c.buildTLSConfig()
	if err != nil {
		return nil, err
	}
	scheme := "https://"
	if tlsConfig == nil {
		scheme = "http://"
	}
	address := config.LocalDialAddress(c.Config.APIListenAddress())
	if c.Config["restapi.allowlist"] != "" || c.Config.IsTrue("restapi.allowlist_include_members") {
		address = cmp.Or(c.Config["restapi.connect_address"], address) // The list may not include 127.0.0.1.
	}
	request, err := http.NewRequestWithContext(ctx, method, scheme+address+path, bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("restapi.listen: %w", err)
	}
	checkAddress := checkLocalAddress
	// Patroni does not authenticate a GET, and while it starts, any local account could be listening on its port.
	if user := c.Config["restapi.authentication.username"]; user != "" && method != http.MethodGet {
		request.SetBasicAuth(user, c.Config["restapi.authentication.password"])
		if tlsConfig == nil {
			checkAddress = c.checkListener
		}
	}
	dialer := net.Dialer{Control: func(_, resolved string, _ syscall.RawConn) error { return checkAddress(resolved) }}
	client := http.Client{
		Timeout: requestTimeout,
		Transport: &http.Transport{
			DialContext: dialer.DialContext, TLSClientConfig: tlsConfig, DisableKeepAlives: true,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, fmt.Errorf("could not reach Patroni's REST API: %w", err)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the request %s %s to Patroni failed with status %s", method, path, response.Status)
	}
	return io.ReadAll(io.LimitReader(response.Body, maxDocumentSize))
}

// checkListener returns an error unless IP:PORT is a local address on which only Patroni's account or root listens.
func (c Client) checkListener(address string) error {
	if err := checkLocalAddress(address); err != nil {
		return err
	}
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return err
	}
	sockets, err := proc.NetTCP() //nolint:staticcheck // The replacement is another library.
	if err != nil {
		return fmt.Errorf("could not list the listening sockets: %w", err)
	}
	// The file is missing on a host without IPv6.
	sockets6, _ := proc.NetTCP6() //nolint:staticcheck // The replacement is another library.
	target := netip.MustParseAddrPort(address)
	err = syscall.ECONNREFUSED // Any account could bind a free port before the connection is made.
	for _, s := range slices.Concat(sockets, sockets6) {
		hasAddress := s.LocalAddr.IsUnspecified() || s.LocalAddr.Equal(target.Addr().AsSlice())
		if s.St != unix.BPF_TCP_LISTEN || s.LocalPort != uint64(target.Port()) || !hasAddress {
			continue
		}
		if s.UID != 0 && s.UID != uint64(c.Account.UID) {
			return message.Errorf("the port belongs to user ID %d, and not to Patroni's account:"+
				"\nDETAIL: the password was not sent;"+
				"\nHINT: stop the process that 'ss -ltnp' shows for port %d", s.UID, target.Port())
		}
		err = nil
	}
	return err
}

// checkLocalAddress returns an error unless the IP address in IP:PORT is a loopback address or that of an interface,
// because PostgreSQL's account can choose the address. A successful bind would prove nothing, because hosts with a
// virtual IP address often set ip_nonlocal_bind.
func checkLocalAddress(address string) error {
	parsed, err := netip.ParseAddrPort(address)
	if err != nil || parsed.Addr().IsLoopback() || parsed.Addr().IsUnspecified() {
		return err
	}
	local, err := net.InterfaceAddrs()
	if err != nil {
		return fmt.Errorf("could not list the addresses of this host: %w", err)
	}
	for _, a := range local {
		if network, ok := a.(*net.IPNet); ok && network.IP.Equal(parsed.Addr().AsSlice()) {
			return nil
		}
	}
	return fmt.Errorf("%s is not an address of this host", parsed.Addr())
}

// buildTLSConfig returns nil if the API uses plain HTTP. Otherwise the server must present exactly the certificate in
// restapi.certfile, which need not name the local address.
func (c Client) buildTLSConfig() (*tls.Config, error) {
	if c.Config["restapi.certfile"] == "" {
		return nil, nil
	}
	server, err := c.loadKeyPair("restapi")
	client := server
	if err == nil && c.Config["ctl.certfile"] != "" {
		client, err = c.loadKeyPair("ctl")
	}
	return &tls.Config{
		InsecureSkipVerify: true, //nolint:gosec // VerifyConnection compares the certificate instead.
		Certificates:       []tls.Certificate{client},
		VerifyConnection: func(state tls.ConnectionState) error {
			if !state.PeerCertificates[0].Equal(server.Leaf) {
				return message.Errorf("the server does not present the certificate in restapi.certfile:" +
					"\nHINT: reload Patroni")
			}
			return nil
		},
	}, err
}

func (c Client) loadKeyPair(section string) (tls.Certificate, error) {
	files := c.Config.Section(section)
	if files["keyfile_password"] != "" {
		return tls.Certificate{}, message.Errorf("%s.keyfile_password is not supported:\nHINT: use an unencrypted key",
			section)
	}
	cert, certErr := c.Account.ReadFile(files["certfile"], maxDocumentSize)
	key, keyErr := c.Account.ReadFile(cmp.Or(files["keyfile"], files["certfile"]), maxDocumentSize)
	pair, err := tls.X509KeyPair(cert, key)
	if err = cmp.Or(certErr, keyErr, err); err != nil {
		return pair, fmt.Errorf("could not load %s.certfile: %w", section, err)
	}
	return pair, nil
}
