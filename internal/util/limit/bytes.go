package limit

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"sync/atomic"
)

// ErrReadBudget is returned by BudgetConn.Read after the permitted number of bytes has been read.
var ErrReadBudget = errors.New("client has sent too many bytes")

// BudgetConn is a connection from which only a set number of bytes can be read. Wrap the TCP connection in it before
// passing the connection to crypto/tls, which buffers a handshake message of up to 256 kB before validating it.
type BudgetConn struct {
	net.Conn

	remaining atomic.Int64
}

// SetBudget sets how many more bytes can be read. The budget of a new BudgetConn is 0.
func (c *BudgetConn) SetBudget(bytes int64) { c.remaining.Store(bytes) }

// Read reads no more bytes than the remaining budget. It returns ErrReadBudget if the budget is used up.
func (c *BudgetConn) Read(p []byte) (int, error) {
	remaining := c.remaining.Load()
	if remaining <= 0 {
		return 0, ErrReadBudget
	}
	n, err := c.Conn.Read(p[:min(int64(len(p)), remaining)])
	c.remaining.Add(int64(-n))
	return n, err
}

// OutputWriter is an io.Writer for the output of a child process. It forwards up to MaxMB megabytes to To, and calls
// Stop if the process writes more.
type OutputWriter struct {
	To    io.Writer
	Name  string // Name is the stream's name in the error, such as "standard error".
	MaxMB int64
	Stop  func() // Stop ends the program.

	written int64
}

// Write forwards p. If the total output exceeds MaxMB, Write instead stops the process and returns an error.
func (o *OutputWriter) Write(p []byte) (int, error) {
	o.written += int64(len(p))
	if err := o.Err(); err != nil {
		o.Stop()
		return 0, err
	}
	return o.To.Write(p)
}

// Err returns an error if the process has written more than MaxMB megabytes.
func (o *OutputWriter) Err() error {
	if o.written <= o.MaxMB<<20 {
		return nil
	}
	return fmt.Errorf("program was stopped because it wrote more than %d MB to %s", o.MaxMB, o.Name)
}

// CommandOutput runs cmd and returns its standard output. It kills a program that writes more than maxMB megabytes, and
// then returns an error. Standard error is discarded.
func CommandOutput(cmd *exec.Cmd, maxMB int64) ([]byte, error) {
	var out bytes.Buffer
	stdout := &OutputWriter{To: &out, Name: "standard output", MaxMB: maxMB, Stop: func() { _ = cmd.Process.Kill() }}
	cmd.Stdout = stdout
	err := cmd.Run()
	if stdout.Err() != nil {
		return nil, stdout.Err()
	}
	return out.Bytes(), err
}
