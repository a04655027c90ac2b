package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"matriarch/fsm"
)

// client finds its group's primary as a multi-host driver does, and uses the connection until it breaks.
type client struct {
	w               *World
	host            string
	group           fsm.GroupID
	next            int
	conn            net.Conn
	value           uint64
	metadataVersion int // the group's metadataVersion at the last request
	acked           int
	lastAck         time.Time // the time of the last acknowledgement
	failures        []string  // the errors received, with their times
}

const (
	clientTimeout  = 2 * time.Second
	waitLimit      = 25 * time.Second // the longest wait for the end of a client pause
	reconnectLimit = 3 * time.Second  // how long to retry refused connections after a pause
)

var errRefused = errors.New("connection refused")

// execute runs a query, after waiting for any client pause to end. If the metadata has changed, it connects to the
// primary that the metadata names, and retries while that server refuses connections.
func (c *client) execute(ctx context.Context, q any) (result, error) {
	target := c.beginStatement(ctx)
	defer c.endStatement()
	if target != nil {
		c.disconnect()
	}
	for limit := time.Now().Add(reconnectLimit); ; {
		res, err := c.executeOnce(ctx, target, q)
		if target == nil || !errors.Is(err, errRefused) || time.Now().After(limit) ||
			sleep(ctx, 10*time.Millisecond) != nil {
			return res, err
		}
	}
}

// beginStatement waits for the end of a client pause. It returns the new primary if the metadata has changed since the
// last call, and nil otherwise.
func (c *client) beginStatement(ctx context.Context) *machine {
	w := c.w
	w.mu.Lock()
	defer w.mu.Unlock()
	g := w.group(c.group)
	wctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	for h := g.pause; h != nil && wctx.Err() == nil; h = g.pause {
		w.mu.Unlock()
		select {
		case <-h.done:
		case <-wctx.Done():
		}
		w.mu.Lock()
	}
	g.activeStatements++
	if c.metadataVersion == g.metadataVersion {
		return nil
	}
	c.metadataVersion = g.metadataVersion
	return g.metadataPrimary
}

func (c *client) endStatement() {
	c.w.mu.Lock()
	defer c.w.mu.Unlock()
	c.w.group(c.group).activeStatements--
}

func (c *client) disconnect() {
	if c.conn != nil {
		_ = c.conn.Close()
		c.conn = nil
	}
}

func (c *client) executeOnce(ctx context.Context, target *machine, q any) (result, error) {
	if c.conn == nil {
		if err := c.connect(ctx, target); err != nil {
			return result{}, fmt.Errorf("%w: %w", errRefused, err)
		}
	}
	err := c.w.send(c.conn, q)
	var v any
	if err == nil {
		v, err = c.w.receive(c.conn, cmp.Or(c.w.clientTimeout, clientTimeout))
	}
	res, ok := v.(result)
	if r, is := v.(refusal); is {
		err = fmt.Errorf("%w: %s", errRefused, r.why)
	} else if err == nil && !ok {
		err = errors.New("no answer")
	}
	if err == nil {
		err = res.err
	}
	if err != nil {
		c.disconnect()
	}
	return res, err
}

// connect connects to the given server or, if that is nil, to the next member of the group.
func (c *client) connect(ctx context.Context, to *machine) error {
	if to == nil {
		var members []*machine
		for _, m := range c.w.machines {
			if m.group == c.group {
				members = append(members, m)
			}
		}
		c.next++
		to = members[c.next%len(members)]
	}
	dctx, cancel := context.WithTimeout(ctx, cmp.Or(c.w.clientTimeout, 500*time.Millisecond))
	defer cancel()
	conn, err := c.w.net.Host(c.host).Dial(dctx, to.pgHost+":5432")
	if err != nil {
		return err
	}
	if err := c.w.send(conn, hello{kind: "client"}); err != nil {
		_ = conn.Close()
		return err
	}
	c.conn = conn
	return nil
}

// run repeatedly writes a new value or reads all values, until ctx is canceled.
func (c *client) run(ctx context.Context, every time.Duration, writes bool) {
	defer c.disconnect()
	for sleep(ctx, every) == nil {
		var q any = read{}
		if writes {
			c.value++
			q = write{c.value}
		}
		_, err := c.execute(ctx, q)
		c.w.mu.Lock()
		if err == nil {
			c.acked++
			c.lastAck = time.Now()
		} else if ctx.Err() == nil {
			c.failures = append(c.failures,
				fmt.Sprintf("%.3f %s: %v", time.Since(c.w.startTime).Seconds(), c.host, err))
		}
		c.w.mu.Unlock()
	}
}

func (w *World) startClients(ctx context.Context, groups int) []*client {
	var all []*client
	for g := range groups {
		writer := &client{w: w, host: fmt.Sprint("c", g), group: fsm.GroupID(g), value: uint64(g+1) * 1_000_000}
		reader := &client{w: w, host: fmt.Sprint("r", g), group: fsm.GroupID(g)}
		w.background.Go(func() { writer.run(ctx, 40*time.Millisecond, true) })
		w.background.Go(func() { reader.run(ctx, cmp.Or(w.readInterval, 400*time.Millisecond), false) })
		if w.removedRule == "" { // A mutation must fail the check that its rule serves.
			w.background.Go(func() { w.watchAvailability(ctx, writer.group) })
		}
		all = append(all, writer, reader)
	}
	return all
}
