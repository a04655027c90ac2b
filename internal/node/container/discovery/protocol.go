package discovery

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"matriarch/fsm"
)

// Status is what a container reports about itself.
type Status struct {
	Host      string `json:"host"`       // the container's own DNS name
	FirstPeer string `json:"first_peer"` // the host that may bootstrap, according to this container's list of peers
	ClusterID string `json:"cluster_id"` // empty unless the volume belongs to a cluster

	Group fsm.GroupID `json:"group"`
	Files Files       `json:"files"`

	// HasSeenCluster means that the container has found a member, and may be in the middle of joining.
	HasSeenCluster bool `json:"has_seen_cluster"`
	// HasStartedRecently means that the container has started so recently that DNS caches may have its former address.
	HasStartedRecently bool `json:"has_started_recently"`
	// IsTerminating means that the container has been asked to stop. It may still be waiting for its turn.
	IsTerminating bool `json:"is_terminating"`
	// IsStopping means that the container is about to stop its node.
	IsStopping bool `json:"is_stopping"`
	// Members lists the nodes of the cluster as they are recorded on the container's volume.
	Members []Member `json:"members"`
}

// Member identifies a node, or a container that wants to become one.
type Member struct {
	Name  string      `json:"name"`
	Host  string      `json:"host"`
	Group fsm.GroupID `json:"group"`
}

// InvitationRequest asks a member for a join token.
type InvitationRequest struct {
	Member

	UsesCitus bool   `json:"uses_citus"`
	Database  string `json:"database"`
	// IsFirstOfGroup means that no container of the same group precedes this one in the list of peers.
	IsFirstOfGroup bool `json:"is_first_of_group"`
}

// Invitation lets one container join the cluster.
type Invitation struct {
	Token  string     `json:"token"`   // an encoded join token, including its secret
	NodeID fsm.NodeID `json:"node_id"` // the ID of the member that has lost its volume, or empty for a new node
	// MustRestore means that the container must first restore its worker group from the backups.
	MustRestore bool `json:"must_restore"`
}

// RefusedError means that an InvitationRequest contradicts the cluster, so that repeating it is useless.
type RefusedError struct{ Reason string }

func (e *RefusedError) Error() string { return e.Reason }

// Handler answers the requests of other containers.
type Handler interface {
	Status() Status
	Invite(ctx context.Context, r InvitationRequest) (Invitation, error)
}

const (
	statusTimeout = 2 * time.Second
	inviteTimeout = 15 * time.Second
	maxBodyBytes  = 1 << 20
)

// Serve answers requests on l until ctx ends.
func Serve(ctx context.Context, l net.Listener, key *Key, h Handler) error {
	routes := http.NewServeMux()
	routes.HandleFunc("POST /status", func(w http.ResponseWriter, _ *http.Request) { writeReply(w, h.Status(), nil) })
	routes.HandleFunc("POST /invite", func(w http.ResponseWriter, r *http.Request) {
		var request InvitationRequest
		if err := json.NewDecoder(io.LimitReader(r.Body, maxBodyBytes)).Decode(&request); err != nil {
			writeReply(w, nil, err)
			return
		}
		invitation, err := h.Invite(r.Context(), request)
		writeReply(w, invitation, err)
	})
	server := &http.Server{
		Handler: routes, TLSConfig: key.newTLSConfig(), ReadHeaderTimeout: statusTimeout, IdleTimeout: statusTimeout,
		ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug), // Failed handshakes must not fill the log.
	}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.ServeTLS(l, "", ""); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

func writeReply(w http.ResponseWriter, reply any, err error) {
	switch _, isRefused := errors.AsType[*RefusedError](err); {
	case isRefused:
		http.Error(w, err.Error(), http.StatusConflict)
	case err != nil:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	default:
		_ = json.NewEncoder(w).Encode(reply) // The client notices a truncated reply.
	}
}

// Client sends requests to other containers.
type Client struct {
	port      string
	transport *http.Transport
}

// NewClient returns a client for containers that listen on the given port.
func NewClient(key *Key, port string) *Client {
	transport := &http.Transport{TLSClientConfig: key.newTLSConfig(), DisableKeepAlives: true}
	return &Client{port, transport}
}

// Answer is the status of one host, or the reason why that status is unknown.
type Answer struct {
	Status

	Err error
}

// FetchStatuses asks all hosts concurrently. The answers have the order of hosts, and their field Host is always set.
func (c *Client) FetchStatuses(ctx context.Context, hosts []string) []Answer {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	answers := make([]Answer, len(hosts))
	var all sync.WaitGroup
	for i, host := range hosts {
		all.Go(func() {
			var status Status
			err := c.post(ctx, host, "/status", nil, &status)
			if err == nil && status.Host != host { // DNS still returns an address that another container has taken.
				err = fmt.Errorf("%s answers at the address of %s", status.Host, host)
			}
			if err != nil {
				status = Status{Host: host}
			}
			answers[i] = Answer{status, err}
		})
	}
	all.Wait()
	return answers
}

// RequestInvitation asks the member at host for a join token. Any error except a *RefusedError may be temporary.
func (c *Client) RequestInvitation(ctx context.Context, host string, r InvitationRequest) (Invitation, error) {
	ctx, cancel := context.WithTimeout(ctx, inviteTimeout)
	defer cancel()
	var invitation Invitation
	err := c.post(ctx, host, "/invite", r, &invitation)
	return invitation, err
}

func (c *Client) post(ctx context.Context, host, path string, request, reply any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	url := "https://" + net.JoinHostPort(host, c.port) + path
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	response, err := c.transport.RoundTrip(r)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err = io.ReadAll(io.LimitReader(response.Body, maxBodyBytes))
	switch {
	case err != nil:
		return err
	case response.StatusCode == http.StatusConflict:
		return &RefusedError{strings.TrimSpace(string(body))}
	case response.StatusCode != http.StatusOK:
		return errors.New(strings.TrimSpace(string(body)))
	}
	return json.Unmarshal(body, reply)
}
