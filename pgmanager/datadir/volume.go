package datadir

import (
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"

	"matriarch/pgmanager/host"
)

// unknownVolume stands for a volume that cannot be recognized again.
const unknownVolume = "unknown"

// identifyVolume returns a value that changes when another file system appears at the data directory's path, or when
// none is mounted there. It describes the parent directory, because device numbers can change with every boot.
func (d *Dir) identifyVolume() string {
	p, err := d.Locate()
	if err != nil {
		return unknownVolume
	}
	id := unknownVolume
	_ = d.Host.Account.Do(func() error { // After an error the volume stays unknown.
		if isMounted, err := isMountPoint(p.Path); isMounted || err != nil {
			return err
		}
		var st unix.Statx_t
		err := unix.Statx(unix.AT_FDCWD, filepath.Dir(p.Path), 0, unix.STATX_INO|unix.STATX_BTIME, &st)
		if err == nil {
			id = fmt.Sprintf("%d %d.%09d", st.Ino, st.Btime.Sec, st.Btime.Nsec)
		}
		return err
	})
	return id
}

// RecordVolume durably records which volume has the data directory, for CheckSameVolume.
func (d *Dir) RecordVolume() error {
	id := d.identifyVolume()
	if l, err := d.State.Read(); err != nil || l.VolumeID == id {
		return err
	}
	return d.State.Update(func(l *host.LocalState) error {
		l.VolumeID = id
		return nil
	})
}

// CheckSameVolume is for a node without a data directory. It returns an error if the node has had data, and the volume
// of that data may be missing. It accepts a new node, and a directory that was removed from a volume that is present.
func (d *Dir) CheckSameVolume(l host.LocalState) error {
	isNew := l.VolumeID == "" && len(l.Lineage) == 0 // Version 0.3.0 has recorded no volume.
	if isNew || l.VolumeID != unknownVolume && l.VolumeID == d.identifyVolume() {
		return nil
	}
	return fmt.Errorf("data directory %s has vanished, and its volume may not be mounted", d.Host.DataDir)
}
