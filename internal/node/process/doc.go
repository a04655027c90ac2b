// Package process manages the daemon as a Linux process: its file access privileges, its use of CPU and memory, its
// notifications to systemd, and the checks before it reloads its configuration.
package process
