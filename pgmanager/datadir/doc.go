// Package datadir manages data directories on disk. It plans where a clone or a restore puts its data, WAL and
// tablespaces, and checks that there is enough space. It then swaps the new directory with the data directory, and sets
// the old directory aside by renaming it. A swap that a crash interrupts can be resumed at any step.
package datadir
