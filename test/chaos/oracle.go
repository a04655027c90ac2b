package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/poll"
	"matriarch/internal/view"
)

const (
	clientRole     = "chaos_client"
	clientPassword = "chaos-client-password"

	clientWriteEvery = 500 * time.Millisecond
	clientTimeout    = 5 * time.Second // It leaves time to skip two unreachable hosts.
	checkEvery       = time.Second
	checkTimeout     = 10 * time.Second

	localWriteSQL = "INSERT INTO chaos_client_local VALUES (1)"
	// These keys are spread over the shards, so the statement writes to every group that has shards.
	distributedWriteSQL = "INSERT INTO chaos_client_distributed VALUES (1), (2), (3), (4), (5), (6), (7), (8)"
	// The stand-in for Citus lets only superusers write to distributed tables, so the client then calls this function.
	standInFunctionSQL = "CREATE FUNCTION chaos_client_write() RETURNS void LANGUAGE sql SECURITY DEFINER AS '" +
		distributedWriteSQL + "'"
)

// oracle runs an ordinary client and 'status --check' side by side, and records their results.
type oracle struct {
	lab          *lab
	usesStandIn  bool
	mu           sync.Mutex
	observations []observation
}

// prepare creates the client's role and tables, and waits until the client can write.
func (o *oracle) prepare(ctx context.Context) error {
	for _, g := range groups() {
		err := o.lab.exec(ctx, g, // Citus may have created the role on the worker already.
			fmt.Sprintf("DO $$ BEGIN IF to_regrole('%s') IS NULL THEN CREATE ROLE %[1]s LOGIN PASSWORD '%s'; END IF; "+
				"END $$", clientRole, clientPassword),
			"CREATE TABLE chaos_client_local (n int)", "ALTER TABLE chaos_client_local OWNER TO "+clientRole)
		if err == nil && o.lab.citus {
			err = o.lab.exec(ctx, g, fmt.Sprintf( // The Raft leader may have copied the coordinator's row already.
				"INSERT INTO pg_dist_authinfo VALUES (0, '%s', 'password=%s') ON CONFLICT DO NOTHING",
				clientRole, clientPassword))
		}
		if err != nil {
			return err
		}
	}
	if o.lab.citus {
		err := o.lab.exec(ctx, 0, "CREATE TABLE chaos_client_distributed (n int)",
			"ALTER TABLE chaos_client_distributed OWNER TO "+clientRole,
			"SELECT create_distributed_table('chaos_client_distributed', 'n', shard_count => 4)")
		if err == nil {
			err = o.prepareStandIn(ctx)
		}
		if err != nil {
			return err
		}
	}
	return o.awaitClient(ctx)
}

// prepareStandIn determines whether the cluster runs the stand-in for Citus, and if so creates the client's function.
func (o *oracle) prepareStandIn(ctx context.Context) error {
	conn, err := pgx.Connect(ctx, o.lab.dsn("read-write", members(0)...))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	err = conn.QueryRow(ctx, "SELECT to_regnamespace('citus_standin') IS NOT NULL").Scan(&o.usesStandIn)
	if err == nil && o.usesStandIn {
		_, err = conn.Exec(ctx, standInFunctionSQL)
	}
	return err
}

// awaitClient waits until the client can write. It is called while no fault is in effect.
func (o *oracle) awaitClient(ctx context.Context) error {
	if err := retryUntil(ctx, connectLimit, func() error { return o.write(ctx) }); err != nil {
		return fmt.Errorf("the ordinary client cannot write, although no fault is in effect: %w", err)
	}
	return nil
}

// start starts the client, and one series of checks for each host.
func (o *oracle) start(ctx context.Context, wg *sync.WaitGroup) {
	repeat := func(source int, interval time.Duration, observe func() (result, string)) {
		for poll.Sleep(ctx, interval) {
			if r, detail := observe(); ctx.Err() == nil {
				o.mu.Lock()
				o.observations = append(o.observations, observation{time.Now(), source, r, detail})
				o.mu.Unlock()
			}
		}
	}
	wg.Go(func() {
		repeat(theClient, clientWriteEvery, func() (result, string) {
			if err := o.write(ctx); err != nil {
				return failed, strings.Join(strings.Fields(err.Error()), " ")
			}
			return passed, ""
		})
	})
	for _, n := range o.lab.nodes {
		wg.Go(func() {
			poll.Sleep(ctx, checkEvery*time.Duration(n.i)/time.Duration(len(o.lab.nodes))) // This spreads the load.
			repeat(n.i, checkEvery, func() (result, string) { return o.check(ctx, n) })
		})
	}
}

// write commits in every group, in new sessions. The client logs in to each group, because Citus accepts queries on
// every node. With real Citus, each of these transactions also writes to all other groups.
func (o *oracle) write(ctx context.Context) error {
	for _, g := range groups() {
		sql := localWriteSQL
		if o.lab.citus && !o.usesStandIn {
			sql += "; " + distributedWriteSQL
		} else if g == 0 && o.usesStandIn {
			sql += "; SELECT chaos_client_write()"
		}
		if err := o.writeToGroup(ctx, g, sql); err != nil {
			return err
		}
	}
	return nil
}

func (o *oracle) writeToGroup(ctx context.Context, group int, sql string) error {
	ctx, cancel := context.WithTimeout(ctx, clientTimeout)
	defer cancel()
	conn, err := pgx.Connect(ctx, o.lab.clientDSN("read-write", members(group)...))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	return conn.PgConn().Exec(ctx, sql).Close()
}

// clientDSN is like dsn, but logs in as the ordinary role.
func (f *lab) clientDSN(attrs string, hosts ...int) string {
	return f.dsnFor(url.UserPassword(clientRole, clientPassword), "app", attrs, hosts...)
}

// check runs 'status --check' with the configuration file of one host.
func (o *oracle) check(ctx context.Context, n *node) (result, string) {
	if n.isOff() || n.isClaimed() {
		return notAsked, ""
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, o.lab.exe, "--config", n.config(), "--output", "json", "status", "--check")
	var stderr strings.Builder
	cmd.Stderr, cmd.WaitDelay = &stderr, time.Second
	out, err := cmd.Output()
	if err == nil {
		return passed, ""
	}
	var status view.Cluster
	if json.Unmarshal(out, &status) != nil {
		return uninformed, fmt.Sprintf("%v: %s", err, strings.TrimSpace(stderr.String()))
	}
	return classifyFailedCheck(status)
}

// classifyFailedCheck returns the kind of a failed check, and the problems that made it fail.
func classifyFailedCheck(status view.Cluster) (result, string) {
	reasons := slices.DeleteFunc(slices.Clone(status.Problems), func(p view.Problem) bool { return !p.FailsCheck() })
	texts, isOnlyRisk := []string{status.Summary.Headline}, len(reasons) > 0
	for _, p := range reasons {
		texts = append(texts, string(p.Code)+": "+p.Text)
		isOnlyRisk = isOnlyRisk && p.Grade != view.Down
	}
	switch detail := strings.Join(texts, "; "); {
	case status.Summary.Stale || status.Raft.Leader == "":
		return uninformed, detail
	case isOnlyRisk:
		return commitsAtRisk, detail
	default:
		return failed, detail
	}
}

// checkAgreement prints the longest disagreements, and adds a violation for each one that exceeds the limit. The
// client and the checks must have stopped at end.
func (o *oracle) checkAgreement(v *verdict, end time.Time) {
	found := findDisagreements(o.observations, end)
	o.lab.trace.logf("the ordinary client and 'status --check':\n%s",
		formatDisagreements(found, findClientOutages(o.observations, end), v.injected))
	for _, d := range found {
		if d.Took > disagreementLimit {
			v.addViolation("%s: %s", strings.Join(blameKinds(d.Gap, v.injected), ", "), d)
		}
	}
}
