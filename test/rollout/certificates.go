package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"

	"matriarch/fsm"
)

// nodeState is a node's own report of its processes and its lease.
type nodeState struct {
	Postmaster int       `json:"postmaster"`
	Epoch      fsm.Epoch `json:"epoch"`
	Writable   bool      `json:"writable"`
	Processes  struct {
		Agent int `json:"agent"`
	} `json:"processes"`
}

func (b *testbed) nodeState(ctx context.Context, h *host) (nodeState, error) {
	var st struct {
		Self nodeState `json:"self"`
	}
	out, err := h.ssh(ctx, "matriarch --output json status "+h.name)
	if err == nil {
		err = json.Unmarshal([]byte(out), &st)
	}
	return st.Self, err
}

// serverState formats the values that must not change during an operation that is transparent to clients.
func (s nodeState) serverState() string {
	return fmt.Sprintf("postmaster %d, epoch %s, writable %t", s.Postmaster, s.Epoch, s.Writable)
}

// expectUndisturbed runs do, and returns an error if the agent, the postmaster or the lease of any node has changed.
func (s *session) expectUndisturbed(ctx context.Context, do func() error) error {
	readAll := func() (map[string]nodeState, error) {
		all := map[string]nodeState{}
		for _, h := range s.nodes {
			now, err := s.nodeState(ctx, h)
			if err != nil {
				return nil, err
			}
			all[h.name] = now
		}
		return all, nil
	}
	before, err := readAll()
	if err != nil {
		return err
	}
	if err := do(); err != nil {
		return err
	}
	after, err := readAll()
	if err == nil && !maps.Equal(before, after) {
		err = fmt.Errorf("a process or a lease changed: now %v, previously %v", after, before)
	}
	return err
}

// certificate identifies an issued certificate.
type certificate struct {
	Fingerprint string `json:"fingerprint"`
	Issuer      string `json:"issuer"`
}

// certificates returns the certificates of all nodes, keyed by node name and use.
func (b *testbed) certificates(ctx context.Context, from *host) (map[string]certificate, error) {
	var nodes []struct {
		Node    string `json:"node"`
		Signing string `json:"signing"`
		Old     string `json:"old"`
		Certs   []struct {
			Use string `json:"use"`
			certificate
		} `json:"certificates"`
	}
	out, err := from.ssh(ctx, "matriarch --output json certificates show")
	if err == nil {
		err = json.Unmarshal([]byte(out), &nodes)
	}
	all := map[string]certificate{}
	for _, n := range nodes {
		if n.Old != "" {
			err = errors.Join(err, fmt.Errorf("%s still trusts the previous CA", n.Node))
		}
		for _, c := range n.Certs {
			if c.Issuer != n.Signing {
				err = errors.Join(err, fmt.Errorf("%s: the certificate for %s was issued by another CA", n.Node, c.Use))
			}
			all[n.Node+" "+c.Use] = c.certificate
		}
	}
	return all, err
}

// rotateCertificates reissues all certificates and then replaces the CA. No process may restart, no lease may change,
// and no write may fail.
func (s *session) rotateCertificates(ctx context.Context) (string, error) {
	before, err := s.certificates(ctx, s.nodes[0])
	if err != nil {
		return "", err
	}
	_, failed, summary, err := s.measureWrites(ctx, func() error {
		for _, args := range [][]string{nil, {"-e", "matriarch_rotate_ca=true"}} {
			err := s.expectUndisturbed(ctx, func() error {
				_, err := s.runPlaybookOK(ctx, s.inv, "rotate-certificates", args...)
				return err
			})
			if err != nil {
				return err
			}
			now, err := s.certificates(ctx, s.nodes[0])
			if err != nil {
				return err
			}
			if len(now) != 4*len(s.nodes) {
				return fmt.Errorf("got %d certificates in total, want four per node", len(now))
			}
			for what, c := range now {
				if c.Fingerprint == before[what].Fingerprint || (c.Issuer == before[what].Issuer) != (args == nil) {
					return fmt.Errorf("certificate %s is now %v, previously %v", what, c, before[what])
				}
			}
			before = now
		}
		_, err := s.nodes[0].ssh(ctx, "cmp "+gatewayCAFile+" /var/lib/matriarch/pg/tls/ca.crt && "+gatewayWriteScript)
		return errors.Join(err, s.waitHealthy(ctx, s.nodes[0]))
	})
	if err == nil && failed > 0 {
		err = errors.New(summary)
	}
	return fmt.Sprintf("reissued %d certificates twice, the second time with a new CA; %s", len(before), summary), err
}
