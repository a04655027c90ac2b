package pgmanager

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"matriarch/pgmanager/pgconf"
	"matriarch/test/harness/turn"
)

var errUnpacked = errors.New("the test ends here")

// TestPastRemovesEarlierCopy: what a killed agent left would take the room of the next copy, and stay for ever.
func TestPastRemovesEarlierCopy(t *testing.T) {
	h := newHouse(t)
	left := folderFor(h.path("ts"), "16384", stamp(time.Unix(0, 0)))
	h.must(h.os.Do(func() error { return os.Mkdir(left, 0o700) }))
	h.must(h.change(func(l *Local) error { l.Scrap = []string{left}; return nil }))
	if err := h.MakePast(t.Context(), Past{Size: 1 << 60}); !errors.Is(err, ErrNoRoom) || h.exists(left) {
		t.Errorf("the earlier copy is there: %t; %v", h.exists(left), err)
	}
}

// TestSeparateCopyKeepsOut: a copy of another cluster puts nothing where a server has a tablespace, unless the operator says so.
func TestSeparateCopyKeepsOut(t *testing.T) {
	h := newHouse(t)
	used, free := h.path("ts"), h.path("ts/free")
	for _, tc := range []struct{ location, mapped, want string }{{used, "", ""}, {used, free, free}, {used, used, used}, {free, "", free}} {
		h.cfg.TablespaceMap = map[string]string{tc.location: tc.mapped}
		var got string
		p := Past{Separate: true, Spaces: map[string]string{"7": tc.location, "8": tc.location}}
		p.Unpack = func(_ context.Context, _, _ string, spaces map[string]string) error {
			got = filepath.Dir(spaces["7"])
			return errUnpacked
		}
		if err := h.MakePast(t.Context(), p); got != tc.want {
			t.Errorf("%+v: unpacked into %q: %v", tc, got, err)
		} else if got == "" {
			contains(t, err, "--tablespace-map "+used+"=")
		}
	}
}

// TestPastWithOldSettings: the backup's ALTER SYSTEM neither delays a restore nor runs commands, and its limits may be lower than its WAL needs.
func TestPastWithOldSettings(t *testing.T) {
	turn.Long(t)
	p := primary(t, func(c *Config) { c.LogClient = "false" })
	old := p.cfg.DataDir + ".old"
	copyTo := func(from, to string) error { return exec.CommandContext(t.Context(), "cp", "-aT", from, to).Run() }
	p.sql("ALTER SYSTEM SET recovery_min_apply_delay = '1d'")
	p.sql("ALTER SYSTEM SET recovery_end_command = 'touch ran'")
	p.end(syscall.SIGINT)
	p.must(copyTo(p.cfg.DataDir, old))
	p.must(os.WriteFile(filepath.Join(p.cfg.DataDir, autoConf), []byte("max_prepared_transactions = 5\n"), 0o600))
	p.start()
	p.promote()
	p.sql("BEGIN; CREATE TABLE public.t (); PREPARE TRANSACTION 'x'")
	p.sql("COMMIT PREPARED 'x'")
	tl, end, err := p.EndLog(p.ctx())
	p.must(err)
	const size = 16 << 20
	incomplete := pgconf.SegmentName(tl, (end+size-1)/size*size, size) // An archive never has this segment.
	p.must(p.MakePast(p.ctx(), Past{
		ID: "r", Timeline: tl,
		Unpack: func(_ context.Context, dir, _ string, _ map[string]string) error {
			return errors.Join(copyTo(old, dir),
				copyTo(filepath.Join(p.cfg.DataDir, walDir), filepath.Join(dir, walDir)),
				os.RemoveAll(filepath.Join(dir, walDir, incomplete)))
		},
	}))
	if fork, err := p.PastFork(p.ctx()); err != nil || fork.Parent != tl || p.exists(p.cfg.DataDir+pastDir+"/ran") {
		t.Errorf("the copy has run recovery_end_command, or ended before timeline %d: %+v, %v", tl, fork, err)
	}
}
