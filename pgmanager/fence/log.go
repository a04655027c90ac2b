package fence

import (
	"io"
	"os"
)

// asyncWriter writes the sentinel's log in a separate goroutine, so that a hung or full disk cannot block fencing. It
// drops lines when its queue is full. It reopens the file for each batch, so that the log can be rotated.
type asyncWriter struct {
	lines chan []byte
	done  chan struct{}
}

func newAsyncWriter(file string) *asyncWriter {
	w := &asyncWriter{lines: make(chan []byte, 256), done: make(chan struct{})}
	go w.run(file)
	return w
}

// Write queues one line.
func (w *asyncWriter) Write(b []byte) (int, error) {
	select {
	case w.lines <- append([]byte(nil), b...):
	default:
	}
	return len(b), nil
}

func (w *asyncWriter) run(file string) {
	defer close(w.done)
	for line := range w.lines {
		out := io.WriteCloser(os.Stderr)
		if file != "" {
			f, err := os.OpenFile(file, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
			if err == nil {
				out = f
			}
		}
		_, _ = out.Write(line)
		for more := len(w.lines); more > 0; more-- {
			_, _ = out.Write(<-w.lines)
		}
		if out != os.Stderr {
			_ = out.Close()
		}
	}
}
