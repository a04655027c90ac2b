package archive

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"matriarch/internal/backup"
	"matriarch/internal/util/poll"
)

// Run serves PostgreSQL's archive_command and restore_command on the Unix socket until ctx ends. It recreates the
// socket if the socket is removed.
func (a *Archiver) Run(ctx context.Context) error {
	var background sync.WaitGroup
	defer background.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	background.Go(func() { a.maintainBacklog(ctx) })
	for ctx.Err() == nil {
		l, err := a.cfg.WAL.Listen(a.cfg.Socket)
		if err == nil {
			a.withLock(func() { a.listenError = "" })
			err = a.serveWhileSocketExists(ctx, l)
		} else { // The agent continues without the socket.
			a.recordListenError(err)
			poll.Sleep(ctx, checkInterval)
		}
		if err == nil {
			a.cfg.Log.Warn("the WAL archiving socket was removed: creating it again", "socket", a.cfg.Socket)
		}
	}
	return ctx.Err()
}

// recordListenError records why the socket cannot be opened, and logs the first error of a series.
func (a *Archiver) recordListenError(err error) {
	a.mu.Lock()
	isFirstError := a.listenError == ""
	a.listenError = err.Error()
	a.mu.Unlock()
	if isFirstError {
		a.cfg.Log.Error("could not open the WAL archiving socket", "error", err)
	}
}

// serveWhileSocketExists serves requests until ctx ends or the socket is removed.
func (a *Archiver) serveWhileSocketExists(outer context.Context, l net.Listener) error {
	ctx, cancel := context.WithCancel(outer)
	defer cancel()
	go func() {
		defer cancel()
		_ = poll.Until(ctx, checkInterval, func() (bool, error) { return !a.cfg.WAL.SocketExists(a.cfg.Socket), nil })
	}()
	if err := a.serve(ctx, l); outer.Err() != nil {
		return err
	}
	return nil
}

// serve accepts requests until ctx ends. A request is canceled when its client disconnects.
func (a *Archiver) serve(ctx context.Context, l net.Listener) error {
	defer context.AfterFunc(ctx, func() { _ = l.Close() })()
	var calls sync.WaitGroup
	defer calls.Wait()
	for {
		c, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return ctx.Err()
		}
		if err != nil { // out of descriptors, or the client left early
			a.cfg.Log.Warn("could not accept a connection from archive_command or restore_command", "error", err)
			poll.Sleep(ctx, acceptRetryDelay)
			continue
		}
		calls.Go(func() { a.handleConn(ctx, c) })
	}
}

// maxRequestSize is the size limit of a request, in bytes.
const maxRequestSize = 64 << 10

const acceptRetryDelay = 100 * time.Millisecond

func (a *Archiver) handleConn(ctx context.Context, c net.Conn) {
	defer c.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// The buffer also consumes the newline after the request, which the read below would treat as a disconnect.
	in := bufio.NewReader(io.LimitReader(c, maxRequestSize))
	var r request
	if err := json.NewDecoder(in).Decode(&r); err != nil {
		return
	}
	go func() { // The client sends nothing more, so the read ends when it disconnects.
		_, _ = c.Read(make([]byte, 1))
		cancel()
	}()
	out := response{exitFailure, "this version of the agent does not support the WAL operation " + r.Operation}
	switch r.Operation {
	case opPush:
		out = a.push(ctx, r)
	case opGet:
		out = a.get(ctx, r)
	case opRestore, opClone:
		out = a.getForRestore(ctx, r)
	}
	_ = json.NewEncoder(c).Encode(out) // If the client is gone, PostgreSQL retries.
}

// ServeRestore serves the restore_command of a recovering backup on a host where no agent runs yet, until l is closed.
// It calls fetch for each requested file, and archives nothing. An error other than backup.ErrMissing aborts the
// recovery, because PostgreSQL would otherwise treat the failure as the end of the WAL.
func ServeRestore(ctx context.Context, l net.Listener, fetch func(ctx context.Context, name, path string) error) {
	for {
		c, err := l.Accept()
		if err != nil {
			_ = l.Close() // The recovering server must not wait for a response.
			return
		}
		var r request
		if json.NewDecoder(io.LimitReader(c, maxRequestSize)).Decode(&r) == nil && r.Operation == opRestore {
			var out response
			if err := fetch(ctx, r.Name, r.Path); errors.Is(err, backup.ErrMissing) {
				out = response{Code: exitFailure}
			} else if err != nil {
				out = response{exitAbort, err.Error()}
			}
			_ = json.NewEncoder(c).Encode(out) // Without a response, the client aborts the recovery.
		}
		_ = c.Close()
	}
}
