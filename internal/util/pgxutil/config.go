package pgxutil

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"matriarch/internal/util/tlspolicy"
)

// conninfo is a set of libpq options that can be written as a connection string.
type conninfo interface {
	~map[string]string
	String() string
}

// ParseConfig is like pgx.ParseConfig for options with one host. If the connection verifies its server, ParseConfig
// adds the TLS policy, and libpq's option sslcrl, which pgx does not support. It reads all files before it returns,
// because the caller may have the rights to them only that long. pgx would read the client's key during the
// handshake.
func ParseConfig[C conninfo](options C) (*pgx.ConnConfig, error) {
	cfg, err := pgx.ParseConfig(options.String())
	if err != nil || cfg.TLSConfig == nil || cfg.TLSConfig.InsecureSkipVerify {
		return cfg, err
	}
	pair, err := tls.LoadX509KeyPair(options["sslcert"], options["sslkey"])
	if err != nil {
		return nil, fmt.Errorf("could not load the client certificate: %w", err)
	}
	cfg.TLSConfig.Certificates = []tls.Certificate{pair}
	revocations, err := loadRevocations(options["sslrootcert"], options["sslcrl"])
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
