package fsm

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
)

// CitusVersion is a version of the Citus library, such as 13.2.2, or of its extension, such as 13.2-1. It is empty if
// it is unknown.
type CitusVersion string

var citusVersionPattern = regexp.MustCompile(`^(\d{1,9})\.(\d{1,9})(?:[.-](\d{1,9}))?`)

// parse returns the major version, the minor version and the third number. All are 0 if the version is unknown.
func (v CitusVersion) parse() []int {
	numbers := make([]int, 3)
	for i, digits := range citusVersionPattern.FindStringSubmatch(string(v)) {
		if i > 0 {
			numbers[i-1], _ = strconv.Atoi(digits)
		}
	}
	return numbers
}

// Compare orders two versions of a library, or two versions of an extension.
func (v CitusVersion) Compare(o CitusVersion) int { return slices.Compare(v.parse(), o.parse()) }

// CompareRelease orders two versions by their major and minor numbers, which a library shares with its extension.
func (v CitusVersion) CompareRelease(o CitusVersion) int {
	return slices.Compare(v.parse()[:2], o.parse()[:2])
}

// Rejects reports whether the library of version v refuses distributed queries under the given version of the extension
// or of its control file. From 13.2.1 on, Citus tolerates a neighboring minor version. It is false if a version is
// unknown.
func (v CitusVersion) Rejects(extension CitusVersion) bool {
	library, other := v.parse(), extension.parse()
	if library[0] == 0 || other[0] == 0 {
		return false
	}
	tolerance := 0
	if v.Compare("13.2.1") >= 0 {
		tolerance = 1
	}
	return library[0] != other[0] || max(library[1]-other[1], other[1]-library[1]) > tolerance
}

// CitusExtension is the extension citus or citus_columnar in one database.
type CitusExtension struct {
	Database  string       `json:"database,omitempty"`
	Name      string       `json:"name,omitempty"`
	Version   CitusVersion `json:"version,omitempty"`
	Available CitusVersion `json:"available,omitempty"` // the version to which ALTER EXTENSION would update
}

// CitusExtensionName is the name of Citus' main extension.
const CitusExtensionName = "citus"

// IsOutdated reports whether the installed package has a newer version of the extension.
func (e CitusExtension) IsOutdated() bool { return e.Version.Compare(e.Available) < 0 }

// CitusVersions are the versions of Citus on one server. They are zero without Citus, and until they have been read.
type CitusVersions struct {
	Library CitusVersion `json:"library,omitempty"` // loaded at the server's start
	Package CitusVersion `json:"package,omitempty"` // default_version in citus.control
	// IsLibraryReplaced means that the file of the loaded library has been replaced since the server's start.
	IsLibraryReplaced bool `json:"library_replaced,omitempty"`
	// Extension is the extension that most needs attention, of those in all databases. Only a primary reads it.
	Extension CitusExtension `json:"extension,omitzero"`
}

// WithExtensions returns the versions with Extension chosen from all: first one that the library rejects, then one that
// is outdated, and otherwise the first.
func (v CitusVersions) WithExtensions(all ...CitusExtension) CitusVersions {
	rank := func(e CitusExtension) int {
		switch {
		case v.rejects(e):
			return 0
		case e.IsOutdated():
			return 1
		}
		return 2
	}
	if len(all) > 0 {
		v.Extension = slices.MinFunc(all, func(a, b CitusExtension) int { return cmp.Compare(rank(a), rank(b)) })
	}
	return v
}

// rejects ignores citus_columnar, whose version need not match the library's.
func (v CitusVersions) rejects(e CitusExtension) bool {
	return e.Name == CitusExtensionName && v.Library.Rejects(e.Version)
}

// RejectsPackage reports whether new sessions fail on distributed tables until the server is restarted.
func (v CitusVersions) RejectsPackage() bool { return v.Library.Rejects(v.Package) }

// RejectsExtension reports whether queries on distributed tables fail because of the extension's version.
func (v CitusVersions) RejectsExtension() bool { return v.rejects(v.Extension) }

// IsMismatched reports whether the server refuses distributed queries because its versions differ.
func (v CitusVersions) IsMismatched() bool { return v.RejectsPackage() || v.RejectsExtension() }

// NeedsRestart reports whether a restart would load another library.
func (v CitusVersions) NeedsRestart() bool {
	return v.Package != "" && (v.IsLibraryReplaced || v.Library.CompareRelease(v.Package) != 0)
}

// HasCitusMismatch reports whether a member of group g with the report r refuses distributed queries because its
// versions of Citus differ. A standby has the extensions of its primary.
func (s *State) HasCitusMismatch(g GroupID, r Report) bool {
	v := r.Citus
	if v.Extension.Name == "" {
		v.Extension = s.Nodes[s.Groups[g].LastHolder].Report.Citus.Extension
	}
	return v.IsMismatched()
}
