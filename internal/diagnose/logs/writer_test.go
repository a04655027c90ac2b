package logs

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"matriarch/internal/config"
)

func TestWriterRotatesAndAppendsAfterRestart(t *testing.T) {
	cfg := config.Config{StateDir: t.TempDir()}
	path := filepath.Join(cfg.StateDir, agentFileName)
	appendText(t, path, strings.Repeat("\n", maxFileBytes-1))
	for _, entries := range []string{"a b", "c"} {
		w := NewWriter(cfg.StateDir)
		for entry := range strings.FieldsSeq(entries) {
			fmt.Fprintln(w, entry)
		}
		w.Close()
		<-w.done
	}
	if text, err := os.ReadFile(path); string(text) != "b\nc\n" {
		t.Errorf("the current file has %.20q: %v", text, err)
	}
	expectText(t, cfg, Request{Source: Agent, Lines: 3}, "a\nb\nc\n")
}

func TestWriterDoesNotBlock(t *testing.T) {
	w := &Writer{queue: make(chan []byte, 1)}
	fmt.Fprintln(w, "queued")
	fmt.Fprintln(w, "dropped")
	if got := w.dropped.Load(); got != 1 {
		t.Errorf("%d entries were dropped", got)
	}
}
