// Package doctor implements `matriarch doctor`. It examines a host before or after the host becomes a node, and reports
// problems with their remedies.
//
// Gather collects facts about the host, including the verdict of package preflight on the configuration. Examine runs a
// list of checks on the facts and returns their results, called findings. The checks are pure functions, so each check
// can be tested with invented facts. Every finding other than "ok" has a remedy.
//
// The package changes nothing on the host, except that it times fsync on a temporary file, and that preflight may start
// a trial server to check access rules. The package must never repair anything, or show a secret.
package doctor
