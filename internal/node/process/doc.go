// Package process manages the daemon as a process of its host: its rights on files, its timers, its notifications to
// systemd, and the checks before it reloads its configuration.
package process
