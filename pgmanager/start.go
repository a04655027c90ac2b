package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"matriarch/pgmanager/pgconf"
)

// Start is what the sentinel needs to start the postmaster.
type Start struct {
	Argv    []string
	Env     []string
	Dir     string // the data directory
	UID     uint32
	GID     uint32
	Groups  []uint32
	LogFile string
}

// StartCommand prepares the data directory for a start as standby and returns the command. It refuses a directory of
// another owner or version and, with ErrUnfinished, one under construction. Apply has to have written the managed files;
// where it has not, a closed configuration without upstream is written.
func (m *Manager) StartCommand(ctx context.Context) (Start, error) {
	if err := m.prepareStart(ctx); err != nil {
		return Start{}, fmt.Errorf("prepare the start: %w", err)
	}
	argv := []string{m.tools.Path("postgres"), "-D", m.cfg.DataDir}
	argv = append(argv, configArgs(m.cfg.DataDir, m.cfg.mainConfFile())...)
	former := m.former(ctx)
	for _, name := range slices.Sorted(maps.Keys(former)) {
		argv = append(argv, "-c", name+"="+former[name])
	}
	for _, s := range pgconf.CommandLine(m.settings(Conf{})) {
		argv = append(argv, "-c", s.Name+"="+s.Value)
	}
	log, err := m.ControlData(ctx)
	if err != nil {
		return Start{}, fmt.Errorf("prepare the start: %w", err)
	}
	next := m.nextLimits(log, former)
	for _, l := range limits {
		argv = append(argv, "-c", l.name+"="+strconv.Itoa(next[l.name]))
	}
	argv = append(argv, m.withoutCollector()...)
	if err := m.recordLocation(); err != nil {
		return Start{}, fmt.Errorf("prepare the start: %w", err)
	}
	m.unanswered.Store(true)
	return Start{
		Argv: argv, Env: m.environment(), Dir: m.cfg.DataDir,
		UID: m.os.UID, GID: m.os.GID, Groups: m.os.Groups, LogFile: m.cfg.LogFile,
	}, nil
}

// Stopped tells that somebody stopped the server: that it had not answered yet was no fault of its configuration.
func (m *Manager) Stopped() { m.unanswered.Store(false) }

func (m *Manager) prepareStart(ctx context.Context) error {
	if err := m.checkDataDir(); err != nil {
		return err
	}
	l, err := m.Local()
	if err != nil {
		return err
	}
	if l.Broken() && !m.catchingUp.Load() {
		return fmt.Errorf("%w (%s since %s): clone again", ErrUnfinished, l.Unfinished.Kind, l.Unfinished.Since.Format(time.RFC3339))
	}
	if pid, ok := m.RunningPostmaster(); ok {
		return fmt.Errorf("%w already (pid %d)", ErrRunning, pid)
	}
	if err := errors.Join(m.forgetClone(), m.cancelExclusiveBackup(), m.freeLocks()); err != nil {
		return err
	}
	if err := m.makeRunDirs(); err != nil {
		return err
	}
	if err := m.detectHotCopy(ctx, l); err != nil {
		return err
	}
	if !m.exists(m.cfg.managedFile()) || !m.exists(m.cfg.hbaFile()) {
		if _, err := m.Apply(Conf{}); err != nil {
			return err
		}
	}
	if err := errors.Join(m.writeMainConf(), m.leaveHBA(), m.leaveMinimal(ctx), m.unskip()); err != nil {
		return err
	}
	if err := m.preserveUnlogged(ctx); err != nil {
		return err
	}
	if err := m.makeStandby(m.cfg.DataDir); err != nil {
		return err
	}
	m.CheckFiles(ctx)
	return nil
}

// configFileArgs names a postgresql.conf outside of the data directory; such a file may name another data directory too.
func (m *Manager) configFileArgs() []string { return configArgs(m.cfg.DataDir, m.cfg.ConfigFile) }

func configArgs(dataDir, configFile string) []string {
	if configFile == filepath.Join(dataDir, "postgresql.conf") {
		return nil
	}
	return []string{"-c", "config_file=" + configFile, "-c", "data_directory=" + dataDir}
}
