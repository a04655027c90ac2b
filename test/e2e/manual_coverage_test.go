package e2e

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"sync"
	"testing"

	"matriarch/docs/runbooks"
	"matriarch/test/harness/full"
)

// These are the sets of the runbooks, and of the headings in the pages on backups, whose commands a test has run.
var followedRunbooks, followedBackupSections sync.Map

// hasRunAllTests reports whether no tests were excluded, by a flag or because they need root or real Citus. The
// harness's guardian process parses no flags, and runs no tests.
func hasRunAllTests() bool {
	for _, name := range []string{"test.run", "test.skip", "test.list"} {
		if flag.Lookup(name).Value.String() != "" {
			return false
		}
	}
	return flag.Parsed() && !testing.Short() && full.Enabled() && os.Geteuid() == 0 && hasRealCitus()
}

// checkManualWasFollowed returns an error unless the tests have run the commands of every runbook, and of every section
// of the pages on backups.
func checkManualWasFollowed() error {
	sections, err := commandBlocks()
	errs := []error{err}
	for heading := range sections {
		if _, ok := followedBackupSections.Load(heading); !ok {
			errs = append(errs, fmt.Errorf("no test has run the commands of %q in the pages on backups", heading))
		}
	}
	for _, name := range runbooks.Names() {
		// The runbook for takeovers needs Patroni: see TestRunbook in test/takeover.
		if _, ok := followedRunbooks.Load(name); !ok && name != "takeover" {
			errs = append(errs, fmt.Errorf("no test has followed the runbook %s", name))
		}
	}
	return errors.Join(errs...)
}
