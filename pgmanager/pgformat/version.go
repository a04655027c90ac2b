package pgformat

import (
	"fmt"
	"regexp"
	"strconv"
)

// These are the major versions that Matriarch runs. It never chooses one above NewestTestedMajor by itself.
const (
	OldestMajor       = 14
	NewestTestedMajor = 18
	NewestMajor       = 19
)

// DescribeUntested returns the warning about a major version that Matriarch has not been tested with, or else "".
func DescribeUntested(major int) string {
	if major <= NewestTestedMajor {
		return ""
	}
	return fmt.Sprintf("Matriarch has not been tested with PostgreSQL %d: do not use it in production yet", major)
}

// Version is PostgreSQL's server_version_num: 150018 is 15.18.
type Version int

// Major returns the major version, 15 for 15.18.
func (v Version) Major() int { return int(v) / 10000 }

// String formats the version as major.minor.
func (v Version) String() string { return fmt.Sprintf("%d.%d", int(v)/10000, int(v)%10000) }

// Supported reports whether Matriarch runs this version.
func (v Version) Supported() bool { return v.Major() >= OldestMajor && v.Major() <= NewestMajor }

// PluginsSetting is the parameter that lists the libraries which logical slots may use as output plugins.
const PluginsSetting = "output_plugin_libraries"

// HasPluginsSetting reports whether this release has PluginsSetting, which each version got in a minor release.
func (v Version) HasPluginsSetting() bool {
	firstMinor := map[int]int{14: 24, 15: 19, 16: 15, 17: 11, 18: 6}
	return int(v)%10000 >= firstMinor[v.Major()]
}

var versionPattern = regexp.MustCompile(
	`^(?:[a-z_]+ \(PostgreSQL\) )?(\d{1,3})(?:\.(\d{1,4}))?((?:devel|alpha|beta|rc)\d*)?(?:\s|$)`)

// ParseVersion reads "15.18", the content of PG_VERSION, or the answer of `postgres --version`. A beta counts as .0.
func ParseVersion(s string) (Version, error) {
	m := versionPattern.FindStringSubmatch(s)
	if m == nil {
		return 0, fmt.Errorf("invalid PostgreSQL version %q: expected a version such as 15.18", s)
	}
	major, _ := strconv.Atoi(m[1])
	minor, _ := strconv.Atoi(m[2]) // A missing minor version counts as 0.
	return Version(major*10000 + minor), nil
}
