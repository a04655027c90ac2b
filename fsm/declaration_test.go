package fsm

import (
	"slices"
	"testing"
)

func TestDeclarationRecord(t *testing.T) {
	e := transition{State: NewState()}
	first := boot
	first.Declared.HBA, first.DeclaredSettings = []string{"host all all all reject"}, []string{"ttl"}
	first.apply(e)
	if r := e.Cluster.Declaration; !r.HasHBA || !slices.Equal(r.Settings, first.DeclaredSettings) ||
		!e.Cluster.Parameters.Scopes[ClusterScope].Equal(first.Declared) {
		t.Errorf("after the bootstrap: %+v", e.Cluster)
	}
	DeclarationPut{DeclarationRecord{IsInitialized: true}}.apply(e)
	DeclarationPut{DeclarationRecord{Digest: "late"}}.apply(e)
	if !e.Cluster.Declaration.IsInitialized {
		t.Error("the first-start SQL would run again")
	}
}
