package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"matriarch/fsm"
	"matriarch/test/harness/driver"
)

// setUpMatriarch starts a Matriarch cluster in which the victim has its role, and creates the clients' tables.
func (f *lab) setUpMatriarch(ctx context.Context, v victim) (routes, error) {
	if err := f.up(ctx); err != nil {
		return routes{}, err
	}
	f.trace.logf("the cluster is up")
	if err := f.prepareClients(ctx); err != nil {
		return routes{}, err
	}
	if f.citus {
		if err := retryUntil(ctx, connectLimit, func() error { return f.storeCitusPassword(ctx) }); err != nil {
			return routes{}, err
		}
	}
	if v.leaders[0] == h1 { // By default, a primary hands the Raft leadership to another node.
		if _, err := f.runCommand(ctx, checkTimeout, "config", "set", "leader_avoid=false"); err != nil {
			return routes{}, err
		}
	}
	if err := retryUntil(ctx, setupLimit, func() error { return f.placeLeader(ctx, v.leaders) }); err != nil {
		return routes{}, err
	}
	printed, err := f.readPrintedDSN(ctx)
	if err != nil {
		return routes{}, err
	}
	gateway, err := f.startGateway(ctx, &node{i: clientHost}, v.host)
	return routes{viaGateway: gateway, viaProxy: proxyDSN(v.survivor), viaString: printed}, err
}

// startGateway runs a verifying gateway on a host, or on the controller if that is nil. The gateway lists the host
// first before the others. The result is a connection string without any timeout.
func (f *lab) startGateway(ctx context.Context, on *node, first int) (string, error) {
	ca := filepath.Join(f.nodes[0].dir, "gateway-ca.crt") // A fault may take the node's disk away.
	if err := sh("cp " + filepath.Join(f.nodes[0].state(), "pg/tls/ca.crt") + " " + ca); err != nil {
		return "", err
	}
	command := []string{f.exe, "gateway", "--ca", ca, ip(first)}
	for _, n := range f.nodes {
		if n.i != first && n.group != arbiterGroup {
			command = append(command, ip(n.i))
		}
	}
	log := filepath.Join(f.nodes[0].dir, "gateway.log") // The log is saved with those of the first node.
	if on != nil {
		go f.keepRunning(ctx, on, "gateway", func() error { return on.runService(log, command...) })
	} else {
		go func() {
			err := runLogged(exec.CommandContext(ctx, f.exe, command[1:]...), log)
			f.trace.logf("the gateway exited: %v", err)
		}()
	}
	return fmt.Sprintf("host=localhost port=%d dbname=app", proxyPort), nil
}

// storeCitusPassword lets the clients' role connect between nodes. It needs the Raft leader, which may still be moving.
func (f *lab) storeCitusPassword(ctx context.Context) error {
	cmd := commandOnHost(ctx, f.nodes[0], f.exe, "--config", f.nodes[0].config(), "citus", "set-password", libpqRole)
	cmd.Stdin = strings.NewReader(clientPassword + "\n")
	_, err := driver.Output(cmd)
	f.trace.logf("citus set-password: %s", outcome(err))
	return err
}

// placeLeader moves the Raft leadership to the first candidate that is a voter. It returns an error until that node
// leads a healthy cluster.
func (f *lab) placeLeader(ctx context.Context, candidates []int) error {
	l, err := f.list(ctx)
	if err != nil {
		return err
	}
	var voters []string
	for _, m := range l.Members {
		if m.Suffrage == fsm.Voter {
			voters = append(voters, m.Name)
		}
	}
	i := slices.IndexFunc(candidates, func(i int) bool { return slices.Contains(voters, host(i)) })
	if len(voters) < 3 || i < 0 {
		return fmt.Errorf("the voters are %v", voters)
	}
	if want := host(candidates[i]); l.Raft.Leader != want {
		_, err := f.runCommand(ctx, checkTimeout, "transfer-leader", want)
		return errors.Join(fmt.Errorf("the Raft leader is %q instead of %s", l.Raft.Leader, want), err)
	}
	f.trace.logf("%s leads the voters %v", l.Raft.Leader, voters)
	return driver.CheckSettled(l, len(f.shape.groupOf))
}

// prepareClients waits until all standbys are synchronous, and creates the role and the tables of the libpq clients.
func (f *lab) prepareClients(ctx context.Context) error {
	if err := retryUntil(ctx, setupLimit, func() error { return f.checkReplication(ctx) }); err != nil {
		return err
	}
	statements := slices.Clone(libpqSchema)
	if f.shape.hasTablespace {
		create := "CREATE TABLESPACE space LOCATION '" + f.nodes[0].tablespacePath() + "'"
		statements = slices.Insert(statements, 0, create, "SET default_tablespace = space")
	}
	if f.citus {
		if err := f.nodes[0].checkCondition(ctx, "to_regnamespace('citus_standin') IS NULL"); err != nil {
			return fmt.Errorf("this case requires real Citus: %w", err)
		}
		statements = append(statements,
			"SELECT citus_set_node_property(nodename, nodeport, 'shouldhaveshards', false) FROM pg_dist_node "+
				"WHERE groupid = 0 AND noderole = 'primary'",
			"SELECT create_distributed_table('libpq_set', 'n', shard_count => 4)",
			"SELECT create_distributed_table('libpq_account', 'n', shard_count => 4)")
	}
	_, err := f.nodes[0].queryLocally(ctx, "app", statements...)
	return err
}

// checkReplication returns an error unless all standbys are synchronous, and Citus knows the worker.
func (f *lab) checkReplication(ctx context.Context) error {
	size := map[int]int{}
	for _, n := range f.nodes {
		size[n.group]++
	}
	var errs []error
	for _, n := range f.listFirstPrimaries() {
		errs = append(errs, n.checkCondition(ctx, fmt.Sprintf("count(*) = %d FROM pg_stat_replication "+
			"WHERE state = 'streaming' AND sync_state IN ('sync', 'quorum')", size[n.group]-1)))
	}
	if f.citus {
		errs = append(errs, f.nodes[0].checkCondition(ctx, "count(*) = 1 FROM pg_dist_node "+
			"WHERE groupid = 1 AND noderole = 'primary' AND isactive AND metadatasynced"))
	}
	return errors.Join(errs...)
}

// listFirstPrimaries returns the node that initializes each group.
func (f *lab) listFirstPrimaries() (out []*node) {
	for g := range f.shape.countGroups() {
		out = append(out, f.nodes[slices.Index(f.shape.groupOf, g)])
	}
	return out
}

// readTimelines returns the timelines of the groups' first primaries. It fails if one of them is no longer primary.
func (f *lab) readTimelines(ctx context.Context) ([]string, error) {
	var out []string
	for _, n := range f.listFirstPrimaries() {
		timeline, err := n.queryLocally(ctx, "postgres", "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)")
		if err != nil {
			return nil, err
		}
		out = append(out, timeline)
	}
	return out, nil
}

// awaitServer waits until the node's server runs, so that no later node can initialize the group in its place.
func (n *node) awaitServer(ctx context.Context) error {
	return retryUntil(ctx, setupLimit, func() error {
		_, err := n.queryLocally(ctx, "postgres")
		return err
	})
}

// checkCondition returns an error unless "SELECT condition" returns true on the node.
func (n *node) checkCondition(ctx context.Context, condition string) error {
	value, err := n.queryLocally(ctx, "app", "SELECT "+condition)
	if err == nil && value != "t" {
		return fmt.Errorf("condition %q is false on %s", condition, n.name())
	}
	return err
}

func (n *node) socketDir() string { return filepath.Join(n.state(), "run") }

// connectLocally logs in as the superuser through the node's Unix socket.
func (n *node) connectLocally(ctx context.Context, database string) (*pgx.Conn, error) {
	return pgx.Connect(ctx, fmt.Sprintf("host=%s port=%d user=postgres dbname=%s", n.socketDir(), pgPort, database))
}

// queryLocally runs statements as the superuser through the node's Unix socket, and returns the last value selected.
func (n *node) queryLocally(ctx context.Context, database string, statements ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, connectLimit)
	defer cancel()
	return n.queryWithoutLimit(ctx, database, statements...)
}

// queryWithoutLimit is queryLocally for statements that may take long.
func (n *node) queryWithoutLimit(ctx context.Context, database string, statements ...string) (value string, err error) {
	conn, err := n.connectLocally(ctx, database)
	if err != nil {
		return "", err
	}
	defer func() { _ = conn.Close(ctx) }()
	for _, sql := range statements {
		results, err := conn.PgConn().Exec(ctx, sql).ReadAll()
		if err != nil {
			return "", fmt.Errorf("%s: %s: %w", n.name(), sql, err)
		}
		for _, row := range results[0].Rows {
			value = string(row[0])
		}
	}
	return value, nil
}
