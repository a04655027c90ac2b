// Package datadir places data directories on disk. It plans where a new copy puts its data, WAL and tablespaces, checks
// that the copy fits, swaps it with the data directory, and keeps the old directory aside. A swap that a crash
// interrupts can be resumed at any step.
package datadir
