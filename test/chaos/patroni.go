package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	pghost "matriarch/pgmanager/host"
	"matriarch/test/harness"
)

const (
	patroniConfigFile = "patroni.yml"
	etcdMembers       = 3
	// patroniClientOptions give Patroni's direct clients the TCP timeouts of the string that 'matriarch dsn' prints.
	// Their connect_timeout is shorter, because no proxy holds their logins.
	patroniClientOptions = "target_session_attrs=read-write connect_timeout=2 keepalives_idle=1 " +
		"keepalives_interval=1 keepalives_count=4 tcp_user_timeout=5000"
	// haproxyConfig is Patroni's sample configuration with shorter checks, which still tolerate a pause of 2 s.
	haproxyConfig = `global
  maxconn 100
listen primary
  bind :%d
  mode tcp
  retries 0
  timeout connect 2s
  timeout check 1s
  timeout client 30m
  timeout server 30m
  option httpchk OPTIONS /primary
  default-server inter 1s fastinter 500ms downinter 500ms fall 3 rise 1 on-marked-down shutdown-sessions
`
)

func etcdAddress(i int) string { return ip(i) + ":2379" }

// setUpPatroni starts the Patroni on the PATH, with etcd on the first three hosts and HAProxy on the clients' host. An
// arbiter's host runs only etcd.
func (f *lab) setUpPatroni(ctx context.Context, v victim) (routes, error) {
	for _, n := range f.nodes {
		if err := sh(fmt.Sprintf("mkdir -p %s && chown -R postgres: %s", n.socketDir(), n.data.dir)); err != nil {
			return routes{}, err
		}
	}
	f.startEtcd(ctx)
	if err := retryUntil(ctx, setupLimit, func() error { return placeEtcdLeader(ctx, v.leaders[0]) }); err != nil {
		return routes{}, err
	}
	for _, n := range f.nodes {
		if n.group == arbiterGroup {
			continue
		}
		if err := f.startPatroni(ctx, n); err != nil {
			return routes{}, err
		}
	}
	if !f.citus { // With Citus, Patroni creates the database.
		if _, err := f.nodes[0].queryLocally(ctx, "postgres", "CREATE DATABASE app"); err != nil {
			return routes{}, err
		}
	}
	if err := f.prepareClients(ctx); err != nil {
		return routes{}, err
	}
	if f.citus {
		sql := fmt.Sprintf("INSERT INTO pg_dist_authinfo VALUES (0, '%s', 'password=%s')", libpqRole, clientPassword)
		if _, err := f.nodes[0].queryLocally(ctx, "app", sql); err != nil {
			return routes{}, err
		}
	}
	var servers []string
	for _, n := range f.nodes {
		if n.group == 0 {
			servers = append(servers, ip(n.i))
		}
	}
	direct := fmt.Sprintf("host=%s port=%d dbname=app %s", strings.Join(servers, ","), pgPort, patroniClientOptions)
	return routes{viaProxy: proxyDSN(clientHost), viaString: direct}, f.startHAProxy(ctx, servers)
}

// wrapAsPostgres returns a command line that runs args as the user postgres.
func wrapAsPostgres(args ...string) []string {
	return append([]string{
		"setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups", "env", "-i", "PATH=" + os.Getenv("PATH"),
	}, args...)
}

// startAsPostgres keeps a program running on a host, as the user postgres.
func (f *lab) startAsPostgres(ctx context.Context, n *node, program string, args ...string) {
	command := append(wrapAsPostgres(program), args...)
	log := filepath.Join(n.dir, program+".log")
	go f.keepRunning(ctx, n, program, func() error { return n.runService(log, command...) })
}

func (f *lab) startEtcd(ctx context.Context) {
	peerURL := func(i int) string { return "http://" + ip(i) + ":2380" }
	var peers []string
	for i := range etcdMembers {
		peers = append(peers, host(i)+"="+peerURL(i))
	}
	for i, n := range f.nodes[:etcdMembers] {
		f.startAsPostgres(ctx, n, "etcd", "--name", n.name(), "--data-dir", filepath.Join(n.state(), "etcd"),
			"--listen-client-urls", "http://"+etcdAddress(i), "--advertise-client-urls", "http://"+etcdAddress(i),
			"--listen-peer-urls", peerURL(i), "--initial-advertise-peer-urls", peerURL(i),
			"--initial-cluster", strings.Join(peers, ","))
	}
}

// placeEtcdLeader moves etcd's leadership to a host. It returns an error until that host leads.
func placeEtcdLeader(ctx context.Context, leader int) error {
	var status struct {
		Leader string
		Header struct {
			Member string `json:"member_id"`
		}
	}
	if err := callEtcd(ctx, leader, "status", "{}", &status); err != nil {
		return err
	}
	if status.Leader != "" && status.Leader == status.Header.Member {
		return nil
	}
	for i := range etcdMembers { // Only the current leader accepts the request.
		_ = callEtcd(ctx, i, "transfer-leadership", fmt.Sprintf(`{"targetID": %q}`, status.Header.Member), new(any))
	}
	return fmt.Errorf("%s does not lead etcd", host(leader))
}

func callEtcd(ctx context.Context, i int, method, body string, answer any) error {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	url := "http://" + etcdAddress(i) + "/v3/maintenance/" + method
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	res, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	return json.NewDecoder(res.Body).Decode(answer)
}

// startPatroni starts a node, and waits for its server.
func (f *lab) startPatroni(ctx context.Context, n *node) error {
	tools, err := pghost.FindTools(f.pgBin)
	if err != nil {
		return err
	}
	cfg := harness.PatroniConfig{
		Name: n.name(), IP: ip(n.i), Port: pgPort, Group: n.group, HasCitus: f.citus,
		Data: n.pgdata(), Dir: n.socketDir(), Bin: tools.Dir, Network: "10.77.0.0/24",
		Database: "app", Password: "bench", Timeouts: harness.ShortestPatroniTimeouts, SynchronousMode: "quorum",
		SuperuserMethod: "scram-sha-256", Parameters: f.parameters,
	}
	for i := range etcdMembers {
		cfg.Etcd = append(cfg.Etcd, etcdAddress(i))
	}
	file := filepath.Join(n.dir, patroniConfigFile)
	if err := cfg.Save(file); err != nil {
		return err
	}
	f.startAsPostgres(ctx, n, "patroni", file)
	return n.awaitServer(ctx)
}

func (f *lab) startHAProxy(ctx context.Context, servers []string) error {
	cfg := fmt.Appendf(nil, haproxyConfig, proxyPort)
	for _, address := range servers {
		cfg = fmt.Appendf(cfg, "  server %[1]s %[1]s:%[2]d check port %[3]d\n", address, pgPort, apiPort)
	}
	n := &node{i: clientHost, dir: f.nodes[0].dir} // The log is saved with those of the first node.
	file := filepath.Join(n.dir, "haproxy.cfg")
	if err := os.WriteFile(file, cfg, 0o644); err != nil { //nolint:gosec // HAProxy runs as another user.
		return err
	}
	f.startAsPostgres(ctx, n, "haproxy", "-db", "-f", file)
	return nil
}
