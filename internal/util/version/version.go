// Package version holds the version number of this build.
package version

// Number is Matriarch's version, or "dev" in a development build. A release sets it with the linker flag -X
// matriarch/internal/util/version.Number=1.2.3.
var Number = "dev"
