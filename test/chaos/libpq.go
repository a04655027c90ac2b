package main

import (
	"bufio"
	"context"
	_ "embed"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"matriarch/internal/cli/demo/workload"
)

//go:embed libpq.py
var libpqScript string

// libpqWorkloads are plain inserts, a query that is nearly always in flight, and a row lock that is nearly always held.
var libpqWorkloads = []string{"insert", "query", "lock"}

const libpqRole = "libpq_client"

var libpqSchema = []string{
	"CREATE ROLE " + libpqRole + " LOGIN PASSWORD '" + clientPassword + "'",
	"CREATE TABLE libpq_set (n bigint PRIMARY KEY)",
	"CREATE TABLE libpq_account (n int PRIMARY KEY, v bigint)",
	"INSERT INTO libpq_account SELECT generate_series(0, 9), 0",
	"GRANT ALL ON libpq_set, libpq_account TO " + libpqRole,
}

// clientLogin completes a connection string with the ordinary role.
const clientLogin = " user=" + libpqRole + " password=" + clientPassword

// libpqClient is one session of libpq.py.
type libpqClient struct{ route, workload, conninfo string }

func (c libpqClient) name() string { return c.route + "-" + c.workload }

// libpqLoad records the commits and errors of running libpq clients.
type libpqLoad struct {
	clients    []libpqClient
	mu         sync.Mutex
	acks       map[string][]workload.Ack // The key is the client's name.
	errorTimes map[string][]time.Time    // The key is the route.
}

func newLibpqLoad(clients ...libpqClient) *libpqLoad {
	return &libpqLoad{clients: clients, acks: map[string][]workload.Ack{}, errorTimes: map[string][]time.Time{}}
}

// startLibpqLoad runs the clients on a host until ctx ends, or on the controller if the host is nil.
func startLibpqLoad(ctx context.Context, on *node, logDir string, clients ...libpqClient) (*libpqLoad, error) {
	cmd := exec.CommandContext(ctx, "/usr/bin/python3", "-c", libpqScript)
	for _, c := range clients {
		cmd.Args = append(cmd.Args, c.name()+"|"+c.workload+"|"+c.conninfo+clientLogin)
	}
	if on != nil {
		cmd = commandOnHost(ctx, on, cmd.Args...)
	}
	cmd.Stderr = os.Stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	log, err := os.Create(filepath.Join(logDir, "clients.log"))
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		_ = log.Close()
		return nil, fmt.Errorf("could not start the libpq clients: %w", err)
	}
	l := newLibpqLoad(clients...)
	go func() {
		defer log.Close()
		l.recordOutcomes(io.TeeReader(stdout, log))
		_ = cmd.Wait()
	}()
	return l, l.awaitCommits(ctx)
}

func (l *libpqLoad) recordOutcomes(r io.Reader) {
	for lines := bufio.NewScanner(r); lines.Scan(); {
		var clock, name string
		var nanos, number int64
		if _, err := fmt.Sscanf(lines.Text(), "%s %d %s committed %d", &clock, &nanos, &name, &number); err == nil {
			l.mu.Lock()
			l.acks[name] = append(l.acks[name], workload.Ack{N: number, At: time.Unix(0, nanos)})
			l.mu.Unlock()
		} else if _, err := fmt.Sscanf(lines.Text(), "%s %d %s failed", &clock, &nanos, &name); err == nil {
			route, _, _ := strings.Cut(name, "-")
			l.mu.Lock()
			l.errorTimes[route] = append(l.errorTimes[route], time.Unix(0, nanos))
			l.mu.Unlock()
		}
	}
}

// countErrors returns how many logins and transactions have failed on the routes after the given time.
func (l *libpqLoad) countErrors(since time.Time, onRoutes ...string) (count int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, route := range onRoutes {
		for _, at := range l.errorTimes[route] {
			if at.After(since) {
				count++
			}
		}
	}
	return count
}

func (l *libpqLoad) listAcks(c libpqClient) []workload.Ack {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.acks[c.name()])
}

// awaitCommits waits until every client has committed after the call.
func (l *libpqLoad) awaitCommits(ctx context.Context) error {
	since := time.Now()
	return retryUntil(ctx, connectLimit, func() error {
		for _, c := range l.clients {
			if acks := l.listAcks(c); len(acks) == 0 || acks[len(acks)-1].At.Before(since) {
				return fmt.Errorf("libpq client %s does not commit", c.name())
			}
		}
		return nil
	})
}

// countLost returns how many of the rows acknowledged so far are missing when they are read through dsn.
func (l *libpqLoad) countLost(ctx context.Context, dsn string) (int, error) {
	var numbers []int64
	for _, c := range l.clients {
		for _, a := range l.listAcks(c) {
			numbers = append(numbers, a.N)
		}
	}
	missing, err := findMissing(ctx, dsn, "libpq_set", numbers)
	return len(missing), err
}

// readPrintedDSN returns the connection string that 'matriarch dsn' prints.
func (f *lab) readPrintedDSN(ctx context.Context) (string, error) {
	out, err := f.runCommand(ctx, checkTimeout, "dsn", "app")
	return strings.TrimSpace(string(out)), err
}
