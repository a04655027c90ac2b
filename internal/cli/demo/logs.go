package demo

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
)

// saveLogs copies the nodes' logs to a directory beside the demo's. A failed demo calls it before removing its own
// directory.
func (d *Demo) saveLogs() {
	to := strings.TrimRight(d.cfg.Dir, "/") + "-logs"
	var errs []error
	saved := 0
	for _, n := range d.Nodes() {
		for _, log := range []string{
			n.logFile(), filepath.Join(n.stateDir(), "postgresql.log"), filepath.Join(n.stateDir(), "sentinel.log"),
		} {
			b, err := os.ReadFile(log)
			if err != nil {
				continue // The node has not written this log.
			}
			saved++
			path := filepath.Join(to, n.Name+"-"+filepath.Base(log))
			errs = append(errs, os.MkdirAll(to, 0o700), os.WriteFile(path, b, 0o600))
		}
	}
	if saved > 0 && errors.Join(errs...) == nil {
		d.printf("The nodes' logs are in %s.", to)
	}
}
