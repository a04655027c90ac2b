package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"matriarch/internal/config"
)

// route is one way from pgbench to the primary.
type route struct{ name, address string }

// plainTextRoute is the name of the only route whose client uses no TLS.
const plainTextRoute = "--ca, plain text"

// buildBenchDSN returns the connection string of an ordinary role.
func buildBenchDSN(addresses ...string) string {
	return "postgres://bench:bench@" + strings.Join(addresses, ",") + "/bench?sslmode=require"
}

const haproxyConfig = `defaults
 mode tcp
 timeout connect 4s
 timeout client 30m
 timeout server 30m
listen primary
 bind 127.0.77.1:5000
 server primary 127.0.77.11:6432
listen proxy
 bind 127.0.77.1:5002
 server proxy 127.0.77.11:6433
`

const pgbouncerConfig = `[databases]
bench = host=127.0.77.11 port=6432
[pgbouncer]
listen_addr = 127.0.77.1
listen_port = 5001
unix_socket_dir =
auth_type = scram-sha-256
auth_file = users.txt
server_tls_sslmode = require
client_tls_sslmode = require
client_tls_cert_file = matriarch/coord-1/state/pg/tls/server.crt
client_tls_key_file = matriarch/coord-1/state/pg/tls/server.key
`

// benchProxy compares the proxy's throughput with HAProxy's and PgBouncer's, and the gateway's with HAProxy's in front
// of the same proxy. All connections to the nodes use TLS and SCRAM.
func benchProxy(ctx context.Context, o options) (err error) {
	m := newMatriarch(o)
	defer func() { err = errors.Join(err, m.down(context.WithoutCancel(ctx))) }()
	ctx, stopPeers := context.WithCancel(ctx)
	defer stopPeers()
	routes := []route{
		{"HAProxy", "127.0.77.1:5000"},
		{"PgBouncer", "127.0.77.1:5001"},
		{"Matriarch, pass", m.listProxies()[2]},
		{"Matriarch, move", m.listProxies()[1]},
	}
	if err := errors.Join(m.down(ctx), m.up(ctx)); err != nil {
		return err
	}
	if err := m.prepareProxies(ctx, o, "move", "move", "pass"); err != nil {
		return err
	}
	if err := startForwarders(ctx, o); err != nil {
		return err
	}
	if _, err := o.runTool(ctx, "pgbench", "-i", "-s", "5", buildBenchDSN(routes[2].address)); err != nil {
		return err
	}
	file, err := os.Create(filepath.Join(o.out, "proxy.txt"))
	if err != nil {
		return err
	}
	defer file.Close()
	out := io.MultiWriter(file, os.Stdout)
	if err := compareRoutes(ctx, o, routes, out, "queries/s", o.measureQueries); err != nil {
		return err
	}
	if err := compareRoutes(ctx, o, routes, out, "MB/s of COPY", o.measureCopy); err != nil {
		return err
	}
	routes = append([]route{{"direct", "127.0.77.11:6432"}}, routes...)
	if err := compareRoutes(ctx, o, routes, out, "connections/s", o.measureConnections); err != nil {
		return err
	}
	if err := compareGateway(ctx, o, out); err != nil {
		return err
	}
	return measurePauses(ctx, o, m, out)
}

// compareGateway compares HAProxy and the gateway with --ca with the gateway that only copies bytes. All forward to the
// proxy on the primary's host. With --ca, a client needs no TLS on loopback, but most drivers use it by default.
func compareGateway(ctx context.Context, o options, out io.Writer) error {
	routes := []route{
		{"gateway", "127.0.77.1:5003"},
		{"gateway --ca", "127.0.77.1:5004"},
		{plainTextRoute, "127.0.77.1:5004"},
		{"HAProxy to proxy", "127.0.77.1:5002"},
	}
	if err := compareRoutes(ctx, o, routes, out, "queries/s", o.measureQueries); err != nil {
		return err
	}
	if err := compareRoutes(ctx, o, routes, out, "MB/s of COPY", o.measureCopy); err != nil {
		return err
	}
	return compareRoutes(ctx, o, routes, out, "connections/s", o.measureConnections)
}

// prepareProxies sets the mode of each node's proxy, and creates the role and the database of buildBenchDSN.
func (m *matriarch) prepareProxies(ctx context.Context, o options, modes ...string) error {
	for i, n := range m.Nodes() {
		file := filepath.Join(m.dir, n.Name, "matriarch.yml")
		cfg, err := config.Load(file)
		cfg.Proxy.Mode = modes[i]
		if err == nil {
			err = cfg.Save(file)
		}
		if err != nil {
			return err
		}
	}
	if _, err := m.command(ctx, "reload"); err != nil {
		return err
	}
	if err := o.createBenchRole(ctx, m); err != nil {
		return err
	}
	_, err := m.command(ctx, "config", "set", "--yes", "--add-hba", "hostssl bench bench all scram-sha-256")
	return err
}

// createBenchRole creates the role and the database of buildBenchDSN.
func (o options) createBenchRole(ctx context.Context, s system) error {
	return errors.Join(o.runSQL(ctx, s, "CREATE ROLE bench LOGIN PASSWORD 'bench'"),
		o.runSQL(ctx, s, "CREATE DATABASE bench OWNER bench"))
}

// startForwarders runs HAProxy, PgBouncer and both gateways until ctx ends. Like Matriarch's processes, each has its
// own session, because the kernel may divide CPU time between sessions.
func startForwarders(ctx context.Context, o options) error {
	var errs []error
	for name, text := range map[string]string{
		"haproxy.cfg": haproxyConfig, "pgbouncer.ini": pgbouncerConfig, "users.txt": `"bench" "bench"` + "\n",
	} {
		errs = append(errs, os.WriteFile(filepath.Join(o.dir, name), []byte(text), 0o644))
	}
	pgbouncer := []string{"pgbouncer", "pgbouncer.ini"}
	if os.Geteuid() == 0 {
		pgbouncer = append(pgbouncer, "-u", "postgres")
	}
	const ca = "matriarch/coord-1/state/pg/tls/ca.crt"
	for _, args := range [][]string{
		{"haproxy", "-db", "-n", "100", "-f", "haproxy.cfg"},
		pgbouncer,
		{o.exe, "gateway", "--listen", "127.0.77.1", "--port", "5003:6433", "127.0.77.11"},
		{o.exe, "gateway", "--ca", ca, "--listen", "127.0.77.1", "--port", "5004:6433", "127.0.77.11"},
	} {
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		cmd.Dir, cmd.SysProcAttr = o.dir, &syscall.SysProcAttr{Setsid: true}
		errs = append(errs, cmd.Start())
		go func() { _ = cmd.Wait() }()
	}
	return errors.Join(errs...)
}

var tpsLine = regexp.MustCompile(`(?m)^tps = ([\d.]+)`)

func (o options) measureQueries(ctx context.Context, dsn string) (float64, error) {
	return o.runPgbench(ctx, "-M", "prepared", dsn)
}

// measureConnections opens a new connection for each query.
func (o options) measureConnections(ctx context.Context, dsn string) (float64, error) {
	return o.runPgbench(ctx, "--connect", "--jobs", "8", dsn)
}

// runPgbench returns the transactions per second of eight clients that only read.
func (o options) runPgbench(ctx context.Context, args ...string) (float64, error) {
	text, err := o.runTool(ctx, "pgbench", append([]string{"-n", "-S", "-c", "8", "-T", "2"}, args...)...)
	match := tpsLine.FindStringSubmatch(text)
	if err != nil || match == nil {
		return 0, errors.Join(errors.New("pgbench gave no result"), err)
	}
	return strconv.ParseFloat(match[1], 64)
}

func (o options) measureCopy(ctx context.Context, dsn string) (float64, error) {
	const megabytes = 100
	began := time.Now()
	_, err := o.runTool(ctx, "psql", "-o", os.DevNull, "-c",
		fmt.Sprintf("COPY (SELECT repeat('x', 999) FROM generate_series(1, %d)) TO STDOUT", megabytes*1000), dsn)
	return megabytes / time.Since(began).Seconds(), err
}

// compareRoutes measures the routes in shuffled order, and divides each result by the first route's in the same run.
func compareRoutes(
	ctx context.Context, o options, routes []route, out io.Writer, unit string,
	measure func(ctx context.Context, dsn string) (float64, error),
) error {
	rates := make([][]float64, len(routes))
	for range o.runs {
		for _, i := range rand.Perm(len(routes)) {
			dsn := buildBenchDSN(routes[i].address)
			if routes[i].name == plainTextRoute {
				dsn = strings.Replace(dsn, "sslmode=require", "sslmode=disable", 1)
			}
			rate, err := measure(ctx, dsn)
			if err != nil {
				return fmt.Errorf("%s: %w", routes[i].name, err)
			}
			rates[i] = append(rates[i], rate)
		}
	}
	for i, r := range routes {
		var ratios []float64
		for run, value := range rates[i] {
			ratios = append(ratios, value/rates[0][run])
		}
		s := spreadOf(ratios)
		fmt.Fprintf(out, "%-16s %6.0f %s, %.2f (%.2f-%.2f) times %s in %d runs\n", r.name, spreadOf(rates[i]).Median,
			unit, s.Median, s.Min, s.Max, routes[0].name, s.N)
	}
	return nil
}
