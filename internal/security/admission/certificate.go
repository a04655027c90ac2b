package admission

import (
	"errors"
	"net"
	"strings"
	"time"

	"matriarch/fsm"
	"matriarch/pgmanager/pgformat"
	"matriarch/transport"
	"matriarch/transport/pki"
	"matriarch/transport/rpc"
)

// maxRootCertificatesSize limits the file that sslrootcert names, in bytes.
const maxRootCertificatesSize = 4 << 20

// checkCertificate refuses a new host whose certificate Citus would reject. While postgresql_tls is off, as after a
// takeover, Citus verifies the other nodes as the operator's citus.node_conninfo says. The function readFile reads a
// file of this host as PostgreSQL's account. The check passes if this host does not have the file in sslrootcert.
func checkCertificate(
	s *fsm.State, r transport.JoinRequest, readFile func(string, int64) ([]byte, error), now time.Time,
) error {
	_, isMember := s.Nodes[fsm.NodeID(r.NodeID)]
	coordinators := s.Members(0)
	if isMember || fsm.GroupID(r.Group) == fsm.NoGroup || len(coordinators) == 0 || r.CitusTopology != nil ||
		!s.Cluster.Settings.Citus || s.Cluster.Settings.PostgresTLS != fsm.LinksOff {
		return nil
	}
	id := coordinators[0].ID
	options, _ := pgformat.ParseConninfo(s.ParametersOf(id, s.RevisionOf(id)).Values["citus.node_conninfo"])
	cas, err := readFile(options["sslrootcert"], maxRootCertificatesSize)
	if err != nil || !strings.HasPrefix(options["sslmode"], "verify-") {
		return nil //nolint:nilerr // The certificate cannot be checked here.
	}
	host, _, _ := net.SplitHostPort(r.Addresses.PG)
	err = pki.VerifyServerCertificate(r.ServerCertificate, pki.ExtractCertificates(cas), host, now)
	if len(r.ServerCertificate) == 0 {
		err = errors.New("the host has no certificate of your own")
	}
	if err != nil && (options["sslmode"] == "verify-full" || !errors.Is(err, pki.ErrOtherHost)) {
		return rpc.Refusef("Citus could not connect to the new host, because citus.node_conninfo has sslmode=%s:"+
			"\nDETAIL: %v;"+
			"\nHINT: join with --cert-file, --key-file and --ca-file, and a certificate for %s from the CA in %s",
			options["sslmode"], err, host, options["sslrootcert"])
	}
	return nil
}
