// Package process manages the daemon as a Linux process: its file access privileges, its timer slack, its notifications
// to systemd, and the checks before it reloads its configuration.
package process
