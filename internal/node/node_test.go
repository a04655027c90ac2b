package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"matriarch/consensus"
	"matriarch/fsm"
	"matriarch/internal/api/httpport"
	"matriarch/internal/authz"
	"matriarch/internal/backup/backupjob"
	"matriarch/internal/citusops/citusjob"
	"matriarch/internal/diagnose/logs"
	"matriarch/internal/local/env"
	"matriarch/internal/local/statedir"
	"matriarch/internal/majorupgrade"
	"matriarch/internal/node/handlers"
	"matriarch/internal/node/membership"
	"matriarch/internal/ops/admin"
	"matriarch/internal/security/certificates"
	"matriarch/internal/site"
	"matriarch/internal/takeover"
	"matriarch/pgmanager"
	"matriarch/pgmanager/host"
	"matriarch/transport"
	"matriarch/transport/pki"
	"matriarch/transport/rpc"
)

// examples holds a request for each rule that shares its name with other rules, by the rule's purpose. The other rules
// are tested with an empty object. SELF stands for the id of the caller.
var examples = map[string]string{
	"dry run of a rebalance":                                                   `{}`,
	"dry run of a worker group's removal":                                      `{"dry_run_of":"citus_remove_group"}`,
	"validate a change of allow-listed parameters":                             `{"values":{"work_mem":"8MB"}}`,
	"validate other parameters or access rules":                                `{"hba":["include /etc/shadow"]}`,
	"check the configured backup repository":                                   `{}`,
	"check a backup program or backup settings other than the configured ones": `{"tool":"/tmp/x"}`,
	"describe the node's certificates":                                         `{}`,
	"renew the node's certificates":                                            `{"renew":true}`,

	"read the progress of a rotation":                `{"do":"show"}`,
	"read or replace the CA's key and the passwords": `{"do":"hand"}`,

	"switch over, fail over or restart": `{"operation":{"kind":"failover"}}`,

	"accept data loss, or trust a data directory": `{"operation":{"kind":"failover","accept_loss":true}}`,
	"cancel an operation":                         `{"cancel":true}`,
	"abort an operation in any phase":             `{}`,
	"turn automatic failover off or on":           `{"values":{"automatic_failover":"false"}}`,
	"change other settings of a group":            `{"values":{"mode":"off"}}`,

	"change allow-listed parameters":          `{"parameters":{"values":{"work_mem":"8MB"}}}`,
	"change other parameters or access rules": `{"parameters":{"values":{"archive_command":"x"}}}`,

	"change the parameters of several scopes together, if each part is allowed": `{"parameters":[{}]}`,
	"change settings, parameters and replication slots together":                `{"slot_drops":[{}]}`,

	"start or end maintenance mode":                                                  `{"on":true}`,
	"choose the primary when maintenance mode ends, or accept data loss":             `{"primary":"db"}`,
	"add a physical replication slot, or a logical slot with an allow-listed plugin": `{"slot":{"plugin":"pgoutput"}}`,
	"add a logical replication slot with any other plugin":                           `{"slot":{"plugin":"other"}}`,

	"update an arbiter's node record (an arbiter: only its own)": `{"node":{"id":"SELF","group":-1}}`,
	"update any other node record":                               `{"node":{"id":"server"}}`,
	"tag a node for its removal (an arbiter: only itself)":       `{"node":"SELF"}`,
	"tag any other node for its removal":                         `{"node":"server"}`,
	"remove a node (an arbiter: only itself)":                    `{"node":"SELF"}`,
	"remove any other node":                                      `{"node":"server"}`,
}

// TestPermissionTable makes every registered call, and sends every command, as every kind of caller. It uses real
// certificates, keys and connections, and checks that a handler runs if and only if the table allows the request.
func TestPermissionTable(t *testing.T) {
	fixture := newPermissionFixture(t)
	var listed []string
	var callRules []rpc.Rule
	for _, m := range rpc.Methods() {
		listed, callRules = append(listed, m.Name), append(callRules, m.Rules...)
		if slices.ContainsFunc(m.Rules, func(r rpc.Rule) bool { return r.Purpose == "" || r.Allowed == 0 }) {
			t.Errorf("call %s needs a purpose and allowed callers", m.Name)
		}
	}
	slices.Sort(listed)
	if !slices.Equal(listed, fixture.calls) {
		t.Fatalf("the declared calls are\n%v\nbut the node registers\n%v", listed, fixture.calls)
	}

	commandCalls := []string{
		admin.Submit.Name, admin.CheckPermission.Name, admin.CheckCommand.Name, consensus.Propose.Name,
	}
	allowedCallers := map[string]rpc.Caller{}
	for _, rule := range callRules {
		if slices.Contains(commandCalls, rule.Name) {
			allowedCallers[rule.Name] = rule.Allowed
			continue
		}
		for _, c := range fixture.callers {
			fixture.expect(c, rule, rule.Name, exampleFor(t, callRules, rule, c), rule.Allowed)
		}
	}
	for _, rule := range authz.CommandRules() {
		for _, c := range fixture.callers {
			data := fmt.Appendf(nil, `{"type":%q,"body":%s}`, rule.Name, exampleFor(t, authz.CommandRules(), rule, c))
			request := consensus.ProposeRequest{Data: data}
			fixture.expect(c, rule, consensus.Propose.Name, request,
				rule.Allowed&allowedCallers[consensus.Propose.Name])
			allowed := rule.Allowed
			if !slices.ContainsFunc(authz.CommandRules(), func(r rpc.Rule) bool {
				return r.Name == rule.Name && r.Allowed&rpc.Admin != 0
			}) {
				allowed = 0
			}
			for _, call := range []string{admin.Submit.Name, admin.CheckPermission.Name, admin.CheckCommand.Name} {
				fixture.expect(c, rule, call, json.RawMessage(data), allowed&allowedCallers[call])
			}
		}
	}
}

func TestNodeWithoutStateRefusesUnknownArbiter(t *testing.T) {
	ca, err := pki.NewCA("cluster", time.Now())
	b := &permissionFixture{t: t, ca: ca}
	b.must(err)
	n := b.listen("server", ca.SignCSR)
	n.rpc, n.Env.Client = transport.NewRPCServer(nil), transport.NewClient(n.Env.Dialer)
	n.Env.Dir = statedir.Dir(t.TempDir())
	b.must(n.Env.Dir.SavePeers([]statedir.Peer{{ID: "known", Addr: "127.0.0.1:1"}}))
	b.openConsensus(n)
	defer n.Env.Consensus.Close()
	for _, c := range []struct {
		kind       transport.Kind
		peer       transport.Peer
		isAccepted bool
	}{
		{transport.KindRaft, transport.Peer{NodeID: "removed", IsArbiter: true}, false},
		{transport.KindGossip, transport.Peer{NodeID: "removed", IsArbiter: true}, false},
		{transport.KindRPC, transport.Peer{NodeID: "removed", IsArbiter: true}, true},
		{transport.KindRaft, transport.Peer{NodeID: "known", IsArbiter: true}, true},
		{transport.KindRaft, transport.Peer{NodeID: "new database node"}, true},
	} {
		if err := (&authz.Guard{Env: n.Env}).AuthorizeConnection(c.kind, c.peer); (err == nil) != c.isAccepted {
			t.Errorf("%s connection of %s: got %v", c.kind, c.peer.NodeID, err)
		}
	}
}

func exampleFor(t *testing.T, table []rpc.Rule, rule rpc.Rule, c testCaller) json.RawMessage {
	t.Helper()
	if body, ok := examples[rule.Purpose]; ok {
		return json.RawMessage(strings.ReplaceAll(body, "SELF", c.name))
	}
	if slices.ContainsFunc(table, func(r rpc.Rule) bool { return r.Name == rule.Name && r.Purpose != rule.Purpose }) {
		t.Fatalf("add an example for the rule %q", rule.Purpose)
	}
	return json.RawMessage("{}")
}

type testCaller struct {
	name   string
	kind   rpc.Caller
	client *transport.Client
	addr   string // the address of the server to call
}

// permissionFixture is a database node and an arbiter with the real permission checks, whose handlers only count calls.
type permissionFixture struct {
	t       *testing.T
	ca      *pki.CA
	calls   []string // the sorted names of the calls that a real node registers
	callers []testCaller
	handled atomic.Int64
	logFile string // the log of the database node
}

func (b *permissionFixture) expect(c testCaller, rule rpc.Rule, call string, body any, allowed rpc.Caller) {
	b.t.Helper()
	before := b.handled.Load()
	err := c.client.Call(b.t.Context(), c.addr, "", call, body, nil)
	refusal, _ := errors.AsType[*transport.Error](err)
	isRefused := refusal != nil && refusal.Code == transport.CodeRefused
	want, isHandled := allowed&c.kind != 0, b.handled.Load() > before
	if isHandled != want || isRefused == want {
		b.t.Errorf("%s, %s (%s): handled %v, want %v; error: %v", c.name, call, rule.Purpose, isHandled, want, err)
	}
}

func newPermissionFixture(t *testing.T) *permissionFixture {
	b := &permissionFixture{t: t}
	var err error
	b.ca, err = pki.NewCA("cluster", time.Now())
	b.must(err)

	server := b.listen("server", b.ca.SignCSR)
	b.logFile = t.TempDir() + "/log"
	log, err := os.Create(b.logFile)
	b.must(err)
	t.Cleanup(func() { log.Close() })
	server.Env.Log, err = logs.NewLogger(log, "error", "text")
	b.must(err)
	server.rpc, server.Env.Client = transport.NewRPCServer(nil), transport.NewClient(server.Env.Dialer)
	server.Env.Router = rpc.NewRouter(server.Env.Self.NodeID, server.rpc, server.Env.Client)
	server.member, server.http = membership.New(server.Env), &httpport.Port{Env: server.Env}
	server.admin = &handlers.DatabaseNode{Env: server.Env}
	pg := pgmanager.Assemble(&host.Host{})
	server.pg = pg
	server.Env.Management = env.NewManagement()
	server.credentials = certificates.NewManager(server.Env, pg, nil)
	server.versions = citusjob.NewMonitor(server.Env, pg)
	server.upgrade = majorupgrade.NewJob(server.Env, pg, nil, backupjob.New(server.Env, pg, nil))
	server.Env.Config.StateDir = t.TempDir()
	server.takeover, err = takeover.OpenJob(server.Env, pg)
	b.must(err)
	server.site, err = site.Open(server.Env)
	b.must(err)
	server.wireServices()
	b.startConsensus(server)
	b.calls = slices.Sorted(slices.Values(server.rpc.Calls()))
	arbiter := b.listen("arbiter", b.ca.SignArbiterCSR)
	arbiter.Env.Consensus = server.Env.Consensus
	b.serveCountingHandlers(server)
	b.serveCountingHandlers(arbiter)
	relay := (&authz.Guard{Env: server.Env}).NewUserServer()
	t.Cleanup(func() { relay.Close() })
	go relay.Serve(server.Env.Mux.Listener(transport.KindUser))

	b.callers = []testCaller{
		{"db", rpc.DatabaseNode, transport.NewClient(b.newDialer("db", b.ca.SignCSR)), server.Env.Config.Listen},
		{"gone", rpc.RemovedNode, transport.NewClient(b.newDialer("gone", b.ca.SignCSR)), server.Env.Config.Listen},
		{"arbiter", rpc.Arbiter, transport.NewClient(arbiter.Env.Dialer), server.Env.Config.Listen},
		{"arbiter", rpc.LocalArbiter, transport.NewClient(arbiter.Env.Dialer), arbiter.Env.Config.Listen},
	}
	b.submit(server, fsm.Join{Node: fsm.Node{ID: "gone", Name: "gone", Protocol: fsm.Protocol}, Token: "token"})
	b.submit(server, fsm.NodeRemove{Node: "gone"})
	for _, role := range fsm.Roles() {
		key, _, err := transport.NewUserKey()
		b.must(err)
		name := string(role)
		b.submit(server, fsm.UserPut{User: fsm.User{Name: name, Role: role, Token: &fsm.Token{ID: name}}})
		b.submit(server, fsm.UserLogin{Token: name, Key: key.Hash()})
		dialer := &transport.UserDialer{Network: transport.TCP{}, ClusterID: "cluster", Key: key, CAs: b.ca.CertPEM()}
		caller := testCaller{name, rpc.CallerWithRole(role), transport.NewUserClient(dialer), server.Env.Config.Listen}
		b.callers = append(b.callers, caller)
	}
	return b
}

func (b *permissionFixture) must(err error) {
	b.t.Helper()
	require.NoError(b.t, err)
}

func (b *permissionFixture) submit(n *node, c fsm.Command) {
	b.t.Helper()
	if res, err := n.Env.Consensus.Submit(b.t.Context(), c); err != nil || !res.OK {
		b.t.Fatalf("%s: %+v, %v", c.Kind(), res, err)
	}
}

type signFunc func(csr []byte, id, name string, now time.Time) ([]byte, error)

func (b *permissionFixture) newDialer(id string, sign signFunc) *transport.Dialer {
	key, csr, err := pki.NewKeyAndCSR()
	b.must(err)
	cert, err := sign(csr, id, id, time.Now())
	b.must(err)
	identity, err := transport.NewNodeTLS(cert, key, b.ca.CertPEM(), 1)
	b.must(err)
	return &transport.Dialer{Network: transport.TCP{}, Identity: identity}
}

func (b *permissionFixture) listen(id string, sign signFunc) *node {
	n := &node{Env: &env.Env{Log: slog.New(slog.DiscardHandler), Dialer: b.newDialer(id, sign)}}
	var err error
	n.Env.Mux, err = transport.Listen(transport.TCP{}, "127.0.0.1:0", transport.ServerConfig{
		Identity: n.Env.Dialer.Identity, Allow: (&authz.Guard{Env: n.Env}).AuthorizeConnection,
	})
	b.must(err)
	b.t.Cleanup(func() { n.Env.Mux.Close() })
	n.Env.Self.NodeID, n.Env.Config.Listen = fsm.NodeID(id), n.Env.Mux.Addr().String()
	return n
}

func (b *permissionFixture) openConsensus(n *node) {
	var err error
	n.Env.Consensus, err = consensus.Open(consensus.Config{
		ID: n.Env.Self.NodeID, Advertise: n.Env.Config.Listen, Dir: b.t.TempDir(), Mux: n.Env.Mux, Dialer: n.Env.Dialer,
		RPC: n.rpc, Client: n.Env.Client, Clock: clock, Log: n.Env.Log,
	})
	b.must(err)
	n.Env.IsRaftOpen.Store(true)
}

func (b *permissionFixture) startConsensus(n *node) {
	b.openConsensus(n)
	b.must(n.Env.Consensus.Bootstrap(fsm.Bootstrap{
		ClusterID: "cluster", Incarnation: 1, Settings: fsm.DefaultSettings(), Token: &fsm.Token{ID: "token", Uses: 1},
		Node: fsm.Node{ID: n.Env.Self.NodeID, Name: "server", Peer: n.Env.Config.Listen, Protocol: fsm.Protocol},
	}))
	stopped := make(chan error)
	go func() { stopped <- n.Env.Consensus.Run(b.t.Context()) }()
	b.t.Cleanup(func() {
		<-stopped
		n.Env.Consensus.Close()
	})
	_, err := n.Env.Consensus.Read(b.t.Context())
	b.must(err)
}

func (b *permissionFixture) serveCountingHandlers(n *node) {
	server := transport.NewRPCServer(nil)
	server.Guard((&authz.Guard{Env: n.Env}).AuthorizeCall)
	for _, call := range b.calls {
		transport.Register(server, call, func(context.Context, transport.Peer, json.RawMessage) (any, error) {
			b.handled.Add(1)
			return fsm.Result{OK: true}, nil
		})
	}
	b.t.Cleanup(func() { server.Close() })
	go server.Serve(n.Env.Mux.Listener(transport.KindRPC))
}
