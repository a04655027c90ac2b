// Package cluster runs complete Matriarch clusters on this machine for the tests below test/. Each node has its own
// loopback address, and runs the real binary with a real PostgreSQL server.
//
// A typical test calls Bootstrap, Join, WaitHealthy, Write, Kill9, WaitPrimary and Check. A helper that does not return
// an error fails the test instead. No process outlives its test: the cleanup finds processes by their working directory
// and command line. A small guardian process does the same cleanup if the test binary dies.
//
// These environment variables are read:
//
//   - MATRIARCH_PG_BIN is the directory of the PostgreSQL programs to test with.
//   - MATRIARCH_BIN is a Matriarch binary to test instead of building one.
//   - MATRIARCH_KEEP=1 keeps the directories of the clusters after the tests.
package cluster
