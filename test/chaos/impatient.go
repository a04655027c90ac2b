package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"matriarch/internal/util/poll"
)

const (
	// writeTimeout is how long an impatient writer waits for a commit.
	writeTimeout = time.Second
	// A client waits for idlePause after an error or an answer from a standby, because logins are expensive.
	impatientPause, idlePause = 100 * time.Millisecond, 300 * time.Millisecond
	// writerPrefix begins the names of the writers' sessions.
	writerPrefix = "writer-"

	// cancelTable is distributed if the cluster has real Citus.
	cancelTable = "impatient_cancel"
	// retryTable is always local. Citus passes a cancel request on to a worker, whose unreplicated row a retry can
	// then see.
	retryTable = "impatient_retry"
	// The second statement takes its snapshot after the first has found a primary.
	counterSQL = "SELECT pg_is_in_recovery(), current_setting('listen_addresses'); " +
		"SELECT coalesce(max(n), 0) FROM " + retryTable
)

// impatientOptions say where the impatient clients run, and how they connect.
type impatientOptions struct {
	on     *node // on is the clients' host, or nil for the controller.
	via    routes
	login  string // login completes a connection string with an ordinary role.
	groups []int
}

// impatientClients are writers that cancel and retry, and readers on every route. In each group, one writer inserts
// 1, 2, 3 and so on, and repeats each insert until it succeeds. The readers select the highest of these numbers.
type impatientClients struct {
	impatientOptions
	lab  *lab
	stop func()

	mu           sync.Mutex
	cancelAcks   []int64
	counters     map[int][]counterOp  // The key is the group.
	lastAnswered map[string]time.Time // The key is the name of the client's session.
}

// startImpatientClients creates the clients' tables, starts the clients, and waits until each has had an answer. The
// first primaries must still have their role.
func (f *lab) startImpatientClients(ctx context.Context, o impatientOptions) (*impatientClients, error) {
	if err := f.createImpatientTables(ctx); err != nil {
		return nil, err
	}
	c := &impatientClients{
		impatientOptions: o, lab: f, counters: map[int][]counterOp{}, lastAnswered: map[string]time.Time{},
	}
	runCtx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	c.stop = func() {
		cancel()
		wg.Wait()
	}
	start := func(s *session, step func(context.Context, *session) time.Duration) {
		s.on = o.on
		c.mu.Lock()
		defer c.mu.Unlock()
		c.lastAnswered[s.name] = time.Time{}
		wg.Go(func() {
			defer s.close(runCtx)
			for pause := impatientPause; poll.Sleep(runCtx, pause); {
				pause = step(runCtx, s)
			}
		})
	}
	for _, g := range o.groups {
		if g == 0 {
			start(&session{
				name: writerPrefix + "cancel", dsns: []string{o.via.viaGateway + o.login},
				cancelAfter: writeTimeout, timeout: 2 * clientTimeout,
			}, c.newCancelingWriter())
		}
		start(c.newRetrySession(g), c.newRetryingWriter(g))
		for _, s := range c.listReaderSessions(g) {
			start(s, func(ctx context.Context, s *session) time.Duration { return c.readCounter(ctx, s, g) })
		}
	}
	if err := c.awaitAnswers(ctx); err != nil {
		c.stop()
		return nil, err
	}
	return c, nil
}

func (f *lab) createImpatientTables(ctx context.Context) error {
	const create = "CREATE TABLE %[1]s (n bigint PRIMARY KEY); GRANT ALL ON %[1]s TO PUBLIC"
	for _, n := range f.listFirstPrimaries() {
		statements := []string{fmt.Sprintf(create, retryTable)}
		if n.group == 0 {
			statements = append(statements, fmt.Sprintf(create, cancelTable))
		}
		// The stand-in for Citus lets only superusers write to distributed tables.
		if n.group == 0 && f.citus && n.checkCondition(ctx, "to_regnamespace('citus_standin') IS NULL") == nil {
			statements = append(statements, "SELECT create_distributed_table('"+cancelTable+"', 'n', shard_count => 4)")
		}
		if _, err := n.queryLocally(ctx, "app", statements...); err != nil {
			return err
		}
	}
	return nil
}

// directDSN returns a connection string for PostgreSQL's own port on the hosts.
func (c *impatientClients) directDSN(attrs string, hosts ...int) string {
	var addresses []string
	for _, i := range hosts {
		addresses = append(addresses, ip(i))
	}
	return fmt.Sprintf("host=%s port=%d dbname=app connect_timeout=1 target_session_attrs=%s%s",
		strings.Join(addresses, ","), pgPort, attrs, c.login)
}

// newRetrySession returns the session of a group's retrying writer. No default proxy serves a worker, so that writer
// tries the servers in turn. It sends no cancel request, because only a proxy makes one safe.
func (c *impatientClients) newRetrySession(group int) *session {
	s := &session{name: fmt.Sprintf("%sretry-%d", writerPrefix, group), timeout: writeTimeout}
	if group == 0 {
		s.dsns = []string{c.via.viaGateway + c.login}
		return s
	}
	s.neverCancels = true
	for _, i := range c.lab.shape.listMembers(group) {
		s.dsns = append(s.dsns, c.directDSN("read-write", i))
	}
	return s
}

// listReaderSessions returns one session for each route to a group. A direct session has no timeout, so that it stays
// on its server.
func (c *impatientClients) listReaderSessions(group int) (sessions []*session) {
	for _, i := range c.lab.shape.listMembers(group) {
		sessions = append(sessions, &session{name: "direct-" + host(i), dsns: []string{c.directDSN("any", i)}})
	}
	if group != 0 {
		return sessions
	}
	dsns := map[string]string{gatewayRoute: c.via.viaGateway, stringRoute: c.via.viaString}
	for _, n := range c.lab.nodes {
		if n.group != arbiterGroup {
			dsns[proxyRoute+"-"+n.name()] = proxyDSN(n.i)
		}
	}
	for name, dsn := range dsns {
		sessions = append(sessions, &session{name: name, dsns: []string{dsn + c.login}, timeout: opTimeout})
	}
	return sessions
}

// newCancelingWriter returns a step that inserts a new number, and returns the pause before the next step.
func (c *impatientClients) newCancelingWriter() func(context.Context, *session) time.Duration {
	var number int64
	return func(ctx context.Context, s *session) time.Duration {
		number++
		if _, err := s.exec(ctx, fmt.Sprintf("INSERT INTO %s VALUES (%d)", cancelTable, number)); err != nil {
			return idlePause
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.cancelAcks = append(c.cancelAcks, number)
		c.lastAnswered[s.name] = time.Now()
		return impatientPause
	}
}

// newRetryingWriter returns a step that inserts the group's first unacknowledged number, and returns the pause before
// the next step. A retry that finds the row counts as an acknowledgement.
func (c *impatientClients) newRetryingWriter(group int) func(context.Context, *session) time.Duration {
	var number int64
	pending := -1 // pending is the position of the unacknowledged write in the history.
	return func(ctx context.Context, s *session) time.Duration {
		if pending < 0 {
			number++
			c.mu.Lock()
			pending = len(c.counters[group])
			c.counters[group] = append(c.counters[group],
				counterOp{client: s.name, isWrite: true, value: number, from: time.Now()})
			c.mu.Unlock()
		}
		sql := fmt.Sprintf("INSERT INTO %s VALUES (%d) ON CONFLICT DO NOTHING", retryTable, number)
		if _, err := s.exec(ctx, sql); err != nil {
			return idlePause
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.counters[group][pending].to = time.Now()
		c.lastAnswered[s.name] = time.Now()
		pending = -1
		return impatientPause
	}
}

// readCounter reads the group's highest number, and returns the pause before the next read. It records only the answer
// of a primary.
func (c *impatientClients) readCounter(ctx context.Context, s *session, group int) time.Duration {
	op := counterOp{client: s.name, from: time.Now()}
	results, err := s.exec(ctx, counterSQL)
	op.to = time.Now()
	if err != nil {
		return idlePause
	}
	server := results[0].Rows[0]
	addresses := strings.FieldsFunc(string(server[1]), func(r rune) bool { return r == ',' || r == ' ' })
	op.host = slices.IndexFunc(c.lab.nodes, func(n *node) bool { return slices.Contains(addresses, ip(n.i)) })
	op.value, err = strconv.ParseInt(string(results[1].Rows[0][0]), 10, 64)
	if err != nil || op.host < 0 { // The function awaitAnswers reports such a reader.
		return idlePause
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastAnswered[s.name] = op.to
	if string(server[0]) == "t" {
		return idlePause
	}
	c.counters[group] = append(c.counters[group], op)
	return impatientPause
}

// awaitAnswers waits until every client has had an answer after the call.
func (c *impatientClients) awaitAnswers(ctx context.Context) error { return c.awaitClients(ctx, "") }

// awaitWriters waits until every writer has committed after the call.
func (c *impatientClients) awaitWriters(ctx context.Context) error {
	return c.awaitClients(ctx, writerPrefix)
}

func (c *impatientClients) awaitClients(ctx context.Context, namePrefix string) error {
	since := time.Now()
	return retryUntil(ctx, connectLimit, func() error {
		c.mu.Lock()
		defer c.mu.Unlock()
		for name, at := range c.lastAnswered {
			if strings.HasPrefix(name, namePrefix) && at.Before(since) {
				return fmt.Errorf("impatient client %s gets no answer", name)
			}
		}
		return nil
	})
}

// checkReads logs the reads that are not linearizable, and returns their number. The clients must have stopped.
func (c *impatientClients) checkReads(faults []injectedFault) (count int) {
	for _, g := range c.groups {
		all := findWrongReads(c.counters[g])
		wrong := slices.DeleteFunc(slices.Clone(all), func(read wrongRead) bool { return read.isExcused(faults) })
		count += len(wrong)
		c.lab.trace.logf("group %d: %d operations of impatient clients, %d excused reads, %d wrong reads%s", g,
			len(c.counters[g]), len(all)-len(wrong), len(wrong), formatWrongReads(wrong))
	}
	return count
}

// countLost logs the acknowledged rows that are missing, and returns their number. It reads a worker's rows from the
// first of its servers that is a primary, and tries the suspect host last. The clients must have stopped.
func (c *impatientClients) countLost(ctx context.Context, coordinatorDSN string, suspect int) (count int, err error) {
	check := func(dsn, table string, group int, acks []int64) error {
		missing, err := findMissing(ctx, dsn, table, acks)
		count += len(missing)
		c.lab.trace.logf("group %d: %d of %d acknowledged rows of %s are lost: %v", group, len(missing), len(acks),
			table, missing)
		return err
	}
	for _, g := range c.groups {
		dsn := coordinatorDSN
		if g == 0 {
			err = check(dsn, cancelTable, g, c.cancelAcks)
		} else {
			hosts := c.lab.shape.listMembers(g)
			i := slices.Index(hosts, suspect) + 1
			dsn = c.directDSN("read-write", slices.Concat(hosts[i:], hosts[:i])...)
		}
		if err == nil {
			err = check(dsn, retryTable, g, listAcknowledgedValues(c.counters[g]))
		}
		if err != nil {
			return 0, err
		}
	}
	return count, nil
}

// findMissing returns the numbers that are not in the table when it is read through dsn.
func findMissing(ctx context.Context, dsn, table string, numbers []int64) ([]int64, error) {
	missing := map[int64]bool{}
	for _, n := range numbers {
		missing[n] = true
	}
	err := retryUntil(ctx, readLimit, func() error {
		present, err := readNumbers(ctx, dsn, table)
		for _, n := range present {
			delete(missing, n)
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("could not read table %s: %w", table, err)
	}
	return slices.Sorted(maps.Keys(missing)), nil
}

// checkImpatientClients stops the clients, and adds a violation if one is blocked, has lost a row or has had a wrong
// answer. All faults must be repaired.
func (f *lab) checkImpatientClients(ctx context.Context, c *impatientClients, v *verdict) {
	if err := c.awaitAnswers(ctx); err != nil {
		v.addViolation("after the last repair: %v", err)
	}
	c.stop()
	if wrong := c.checkReads(v.injected); wrong > 0 {
		v.addViolation("%d reads of the impatient clients are not linearizable", wrong)
	}
	if lost, err := c.countLost(ctx, f.dsn("read-write", members(0)...), -1); err != nil {
		v.addViolation("%v", err)
	} else if lost > 0 {
		v.addViolation("the impatient clients lost %d acknowledged rows", lost)
	}
}
