package pgmanager

import (
	"context"
	"errors"
	"fmt"
	"time"

	"matriarch/pgmanager/datadir"
	"matriarch/pgmanager/host"
	"matriarch/pgmanager/internal/errutil"
	"matriarch/pgmanager/pgwal"
	"matriarch/pgmanager/rebuild"
	"matriarch/pgmanager/settings"
	"matriarch/pgmanager/unlogged"
)

// Starter prepares the data directory and the command line with which the sentinel starts the postmaster.
type Starter struct {
	host     *host.Host
	state    *host.StateStore
	wal      *pgwal.Dir
	data     *datadir.Dir
	unlogged *unlogged.Relations
	files    *settings.Files
	startup  *settings.Startup
	applier  *settings.Applier
	rewinder *rebuild.Rewinder
	loss     *lossDetector
}

// StartSpec is what the sentinel needs to start the postmaster.
type StartSpec struct {
	Argv    []string
	Env     []string
	Dir     string // the data directory
	UID     uint32
	GID     uint32
	Groups  []uint32
	LogFile string
}

// Prepare makes the data directory ready to start as a standby, and returns the postmaster's command line. It returns
// an error if the directory has the wrong owner or version, and host.ErrUnfinished if a clone or rewind is incomplete.
// If Matriarch's generated configuration files are missing, Prepare writes files that admit no clients and name no
// upstream.
func (s *Starter) Prepare(ctx context.Context) (_ StartSpec, err error) {
	defer errutil.WrapResult(&err, "could not prepare to start PostgreSQL")
	if err := s.prepareStart(ctx); err != nil {
		return StartSpec{}, err
	}
	args, err := s.startup.BuildArguments(ctx)
	if err == nil {
		err = s.host.RecordLocation()
	}
	if err != nil {
		return StartSpec{}, err
	}
	s.startup.MarkStarting()
	argv := append([]string{s.host.Tools().Path("postgres"), "-D", s.host.DataDir}, args...)
	return StartSpec{
		Argv: argv, Env: append(s.host.ToolEnvironment(), host.ServerVariables()...), Dir: s.host.DataDir,
		UID: s.host.Account.UID, GID: s.host.Account.GID, Groups: s.host.Account.Groups, LogFile: s.host.ServerLogFile,
	}, nil
}

func (s *Starter) prepareStart(ctx context.Context) error {
	if err := s.host.CheckDataDir(); err != nil {
		return err
	}
	l, err := s.state.Read()
	if err != nil {
		return err
	}
	if l.IsBroken() && !s.rewinder.IsCatchingUp() {
		return fmt.Errorf("%w (%s, started at %s): the node must be rewound or cloned first",
			host.ErrUnfinished, l.Unfinished.Kind, l.Unfinished.Since.Format(time.RFC3339))
	}
	if pid, ok := s.host.Postmaster.Running(); ok {
		return fmt.Errorf("%w already (pid %d)", host.ErrRunning, pid)
	}
	if err := errors.Join(s.data.AbandonClone(), s.data.CancelExclusiveBackup(),
		s.host.Postmaster.ReleaseStaleLocks()); err != nil {
		return err
	}
	if err := errors.Join(s.data.CheckTablespacesPresent(), s.data.RecordVolume()); err != nil {
		return err
	}
	if err := s.host.MakeRunDirs(); err != nil {
		return err
	}
	if err := s.loss.detectHotCopy(ctx, l); err != nil {
		return err
	}
	if !s.host.Exists(s.host.ManagedFile()) || !s.host.Exists(s.host.HBAFile()) {
		if _, err := s.applier.Apply(settings.Desired{}); err != nil {
			return err
		}
	}
	if err := s.repairWAL(ctx, l); err != nil {
		return err
	}
	if err := errors.Join(settings.WriteMainConf(s.host), settings.RemoveMemberRules(s.host),
		s.files.RaiseMinimalWALLevel(ctx)); err != nil {
		return err
	}
	if err := s.unlogged.Preserve(ctx); err != nil {
		return err
	}
	if err := settings.MakeStandby(s.host, s.host.DataDir); err != nil {
		return err
	}
	s.startup.CheckFiles(ctx)
	return nil
}

// repairWAL cleans up after a promotion or a timeline switch that was interrupted.
func (s *Starter) repairWAL(ctx context.Context, l host.LocalState) error {
	control, err := s.host.ControlData(ctx)
	if err != nil {
		return err
	}
	// A killed promotion has the newest history file, which hides the reservations below it.
	if err := s.wal.RemoveFilesOfKilledPromotion(control, l); err != nil {
		return err
	}
	if err := s.wal.CompleteFirstSegment(control.SegmentSize); err != nil { // A primary can still send that WAL.
		s.host.Log.Warn("starting PostgreSQL without a check of its newest timeline", "error", err)
	}
	return s.wal.RemoveReservations()
}
