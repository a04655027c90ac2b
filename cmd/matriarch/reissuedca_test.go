package main

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"os"
	"testing"

	"matriarch/fsm"
	"matriarch/internal/admin"
	"matriarch/internal/view/viewtest"
	"matriarch/transport/pki"
)

// reissue returns another certificate with the key and the subject of ca. Nodes that use the two trust each other.
func (k *keyedCluster) reissue(ca admin.KeysRequest) admin.KeysRequest {
	pair, err := tls.X509KeyPair(ca.Cert, ca.Key)
	k.must(err)
	template := *pair.Leaf
	template.SerialNumber = nil // CreateCertificate chooses a random one.
	der, err := x509.CreateCertificate(rand.Reader, &template, &template, template.PublicKey, pair.PrivateKey)
	k.must(err)
	ca.Cert = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	ca.CA, err = pki.Fingerprint(ca.Cert)
	k.must(err)
	return ca
}

func TestStageCAAdmitsOneCertificateWithANewKey(t *testing.T) {
	k := newKeyedCluster(t)
	dir := k.dirs[viewtest.Coord1]
	signing := k.hand(dir, k.firstCA)
	same := k.reissue(admin.KeysRequest{Cert: signing.Cert, Key: signing.Key})
	if dir.StageCA(same.Cert, same.Key) == nil {
		t.Fatal("a CA with the signing key was staged")
	}
	k.must(dir.StageCA(append(bytes.Clone(k.planted.Cert), k.newCA().Cert...), k.planted.Key))
	if staged, err := os.ReadFile(dir.NextCAFile()); err != nil || !bytes.Equal(staged, k.planted.Cert) {
		t.Errorf("more than the first certificate was staged: %v", err)
	}
}

// Each node gets its own certificate for the attacker's key, and then takes some steps of the rotation.
func TestReissuedCAsDoNotBlockRotation(t *testing.T) {
	steps := []string{admin.KeysTrust, admin.KeysSign, admin.KeysDrop}
	for name, x := range map[string]struct {
		first, others int  // the number of steps on coord-1 and on the other nodes
		abandon       bool // Different CAs are staged afterwards, so that the operator has to abandon them.
	}{
		"finished everywhere":       {first: 3, others: 3},
		"signs everywhere":          {first: 2, others: 2},
		"signs on one node":         {first: 2, others: 1},
		"finished on one node":      {first: 3, others: 2},
		"others are staged on them": {first: 3, others: 3, abandon: true},
	} {
		t.Run(name, func(t *testing.T) {
			k := newKeyedCluster(t)
			var known []string
			for id := range k.dirs {
				ca, count := k.reissue(k.planted), x.others
				if known = append(known, ca.CA); id == viewtest.Coord1 {
					count = x.first
				}
				for _, do := range steps[:count] {
					k.step(ca, do, id)
				}
				if x.abandon {
					k.step(k.newCA(), admin.KeysTrust, id)
				}
			}
			if x.abandon {
				k.run(0, "ca", "rotate", "--abandon", "--yes")
			}
			k.run(0, "ca", "rotate", "--yes")
			k.wantFreshCA(known...)
		})
	}
}

func TestCARotationListsTheOriginsProgram(t *testing.T) {
	k := newKeyedCluster(t)
	k.st.State.Cluster.Origin.Source = &fsm.Source{Tool: "/tmp/evil"}
	wantPhrases(t, k.run(0, "ca", "rotate", "--dry-run").out, "/tmp/evil")
}
