// Package formats tests that this version reads the files that each release wrote. The files of a release are in
// testdata/VERSION. The script record.sh creates them once, and nothing may change them after the release. Their keys
// and passwords belong to a cluster that no longer exists.
package formats
