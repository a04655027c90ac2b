package main

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/config"
	"matriarch/internal/doctor"
	"matriarch/rpc"
	"matriarch/rpc/rpctest"
	"matriarch/test/harness"
)

// hostileNode answers the call for a bundle's files with files of its own choice, as node coord-1.
type hostileNode struct {
	*fake
	files map[string]string
}

func (h hostileNode) Send(ctx context.Context, n fsm.Node, m *rpc.Method, req, resp any) error {
	if m.Name == admin.Support.Name && n.Name == "coord-1" {
		return rpctest.Answer(resp, h.files, nil)
	}
	return h.fake.Send(ctx, n, m, req, resp)
}

func TestSupportBundleRefusesHostileFiles(t *testing.T) {
	many := map[string]string{}
	for i := range 1000 {
		many[fmt.Sprint(i)] = "forged"
	}
	for _, sent := range []map[string]string{
		{"../../formation/list.txt": "forged"},
		{"../coord-3/doctor.txt": "forged"},
		{"../../.bashrc": "forged"},
		{"a\x1b[2J": "forged"},
		{"a\x00b": "forged"},
		{strings.Repeat("a/", 5000) + "b": "forged"},
		many,
	} {
		configFile, _ := supportHost(t)
		file := filepath.Join(t.TempDir(), "s.tar.gz")
		p := &program{
			out: io.Discard, err: io.Discard, now: time.Now,
			open:   func(config.Config) (cluster, error) { return hostileNode{newFake(), sent}, nil },
			gather: func(context.Context, doctor.Request) doctor.Facts { return doctor.Facts{} },
		}
		code := p.run(t.Context(), []string{"matriarch", "--config", configFile, "support-bundle", file})
		files, err := harness.Unpack(file)
		if code != 0 || err != nil || !strings.Contains(files["missing.txt"], "files of coord-1 are left out") {
			t.Fatalf("exit %d, %v: %s", code, err, files["missing.txt"])
		}
		for name, text := range files {
			if text == "forged" {
				t.Errorf("the archive has %.80q", name)
			}
		}
	}
}
