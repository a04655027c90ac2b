package pgxutil

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/tlspolicy"
)

// ParseConfig is like pgx.ParseConfig for a connection string with one host. If the connection verifies its server,
// ParseConfig adds the TLS policy, and libpq's option sslcrl, which pgx lacks. The argument caFile repeats sslrootcert.
// ParseConfig reads the files that the options name.
func ParseConfig(conninfo, caFile string) (*pgx.ConnConfig, error) {
	cfg, err := pgx.ParseConfig(conninfo)
	if err != nil || cfg.TLSConfig == nil || cfg.TLSConfig.InsecureSkipVerify {
		return cfg, err
	}
	revocations, err := loadRevocations(caFile, cfg.RuntimeParams["sslcrl"])
	if err != nil {
		return nil, err
	}
	delete(cfg.RuntimeParams, "sslcrl")
	tlspolicy.RestrictClient(cfg.TLSConfig, revocations)
	return cfg, nil
}

type parsedFiles struct {
	cas, lists  []byte
	revocations *tlspolicy.Revocations
}

// lastParsed spares each connection the parsing of lists that may have several megabytes.
var lastParsed atomic.Pointer[parsedFiles]

// loadRevocations returns nil if listFile is missing or empty, in which case libpq checks no list either.
func loadRevocations(caFile, listFile string) (revocations *tlspolicy.Revocations, _ error) {
	lists, err := os.ReadFile(listFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if len(lists) == 0 {
		return nil, nil
	}
	cas, err := os.ReadFile(caFile)
	if err != nil {
		return nil, err
	}
	if last := lastParsed.Load(); last != nil && bytes.Equal(last.cas, cas) && bytes.Equal(last.lists, lists) {
		return last.revocations, nil
	}
	revocations, err = tlspolicy.ParseRevocations(cas, lists)
	if err == nil {
		lastParsed.Store(&parsedFiles{cas, lists, revocations})
	}
	return revocations, err
}
