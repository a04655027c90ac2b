package host

import (
	"io/fs"
	"os"
	"strings"
)

// chooseStartCommand returns the command with which the operator should start a new node on this host.
func chooseStartCommand(configFile string) string {
	if hasUnitForConfig(os.DirFS("/"), configFile) {
		return "systemctl enable --now matriarch"
	}
	return "matriarch run --config " + configFile
}

// hasUnitForConfig reports whether systemd is running, and has a matriarch.service that uses the configuration file.
func hasUnitForConfig(root fs.FS, configFile string) bool {
	if _, err := fs.Stat(root, "run/systemd/system"); err != nil {
		return false
	}
	for _, dir := range []string{"etc", "usr/lib", "lib"} {
		if unit, err := fs.ReadFile(root, dir+"/systemd/system/matriarch.service"); err == nil {
			return strings.Contains(string(unit), " run --config "+configFile+"\n")
		}
	}
	return false
}
