package doctor

import (
	"fmt"
	"io/fs"
	"os"

	"matriarch/internal/util/osuser"
)

// These formats take the path of the device.
const (
	watchdogDeniedMessage = "matriarch.service cannot open watchdog device %[1]s, which belongs to another user"
	watchdogDeniedRemedy  = "run 'chgrp root %[1]s; chmod g+w %[1]s', and do the same in the udev rule that sets " +
		"its owner"
)

// CheckWatchdogAccess returns an error if Matriarch's unit could not open a watchdog device. Patroni's manual gives the
// device to PostgreSQL's account, and root in that unit cannot override file permissions. The device is not opened.
func CheckWatchdogAccess(device string) error {
	info, _ := os.Stat(device) // Another check reports a missing device.
	if info == nil || info.Mode()&fs.ModeCharDevice == 0 || osuser.Owner(info) == 0 {
		return nil
	}
	writeBit := fs.FileMode(0o002)
	if osuser.Group(info) == 0 {
		writeBit = 0o020
	}
	if info.Mode()&writeBit != 0 {
		return nil
	}
	return fmt.Errorf(watchdogDeniedMessage+": "+watchdogDeniedRemedy, device)
}
