package main

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"matriarch/fsm"
	"matriarch/internal/tty"
	"matriarch/internal/view"
	"matriarch/internal/view/viewtest"
	"matriarch/pgmanager"
)

func wantPhrases(t *testing.T, text string, phrases ...string) {
	t.Helper()
	for _, p := range phrases {
		if !strings.Contains(strings.Join(strings.Fields(text), " "), p) {
			t.Errorf("%q is missing in:\n%s", p, text)
		}
	}
}

func TestBackupListBeginsAtARestorePoint(t *testing.T) {
	f, hourAgo := backedUp(), viewtest.Now.Add(-time.Hour)
	f.st.State.Points = []fsm.Points{{From: hourAgo, To: viewtest.Now, Every: 30 * time.Second}}
	wantPhrases(t, invoke(t, f, "", "backup", "list").out, "Group 0 cannot be restored yet")
	f.group(1, func(g *fsm.Group) { g.Backups.Kept = []fsm.Backup{{Ended: hourAgo.Add(7 * time.Second)}} })
	wantPhrases(t, invoke(t, f, "", "backup", "list", "--group", "0").out, "restore points from 2026-03-01 12:00:30", "every 30s from 2026-03-01 12:00:30")
}

func TestDryRunSaysWhatEnds(t *testing.T) {
	got := invoke(t, backedUp(), "", "switchover", "--group", "1", "--candidate", "work1-1", "--dry-run")
	wantPhrases(t, got.out, "sessions on the primary end", "The running backup ends")
}

func TestHistoryExplainsAtLeast(t *testing.T) {
	var out strings.Builder
	renderChanges(tty.Of(&out), []view.Change{{Done: true, Timed: true, AtLeast: true, GapMS: 563}}, viewtest.Now, nil)
	wantPhrases(t, out.String(), "at least 563 ms", "detected the failure comes on top")
}

func TestMountPointAsDataDirectory(t *testing.T) {
	dir := t.TempDir()
	me, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	if me.Uid == "0" {
		me.Username = "nobody"
	}
	if err := errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o755), os.Mkdir(filepath.Join(dir, "lost+found"), 0o700)); err != nil {
		t.Fatal(err)
	}
	_, join := pgmanager.DataSystemID(me.Username, dir)
	for _, err := range []error{join, checkDataForBootstrap(me.Username, dir, false)} {
		wantPhrases(t, fmt.Sprint(err), "is a mount point", "--data-dir "+dir+"/data")
	}
}
