package certificates

import (
	"bytes"
	"context"
	"errors"
	"math/big"
	"time"

	"matriarch/internal/util/tlspolicy"
	"matriarch/transport/pki"
)

// reloadMargin is the time after the installation of a revocation list from which PostgreSQL certainly applies it to
// new sessions.
const reloadMargin = time.Minute

// terminateRevokedSessions ends the sessions of removed nodes, and those whose certificates the operator has revoked.
func (k *Keeper) terminateRevokedSessions(ctx context.Context, now time.Time) error {
	removedIDs, _ := k.cfg.Removed()
	pids, err := k.findRevokedClients(ctx, now)
	return errors.Join(err, k.cfg.Terminate(ctx, pki.ListSerials(removedIDs), pids))
}

// findRevokedClients returns the process IDs of the sessions with revoked certificates. It omits the sessions that
// PostgreSQL has checked against the current lists, because the truncated name of an issuer can match two CAs.
func (k *Keeper) findRevokedClients(ctx context.Context, now time.Time) (pids []int32, _ error) {
	if k.cfg.OperatorFiles.CRLFile == "" {
		return nil, nil
	}
	f, err := k.readInstalled()
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(f.CRL, k.seenLists) {
		k.seenLists, k.listsSeenAt = f.CRL, now
	}
	revocations, err := tlspolicy.ParseRevocations(f.CA, f.CRL)
	if err != nil {
		return nil, err
	}
	clients, err := k.cfg.ListClients(ctx, k.listsSeenAt.Add(reloadMargin))
	for _, c := range clients {
		serial, isNumber := new(big.Int).SetString(c.Serial, 10)
		if isNumber && revocations.RevokesClient(c.Issuer, serial, now) {
			pids = append(pids, c.PID)
		}
	}
	return pids, err
}
