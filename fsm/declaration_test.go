package fsm

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDeclarationRecord(t *testing.T) {
	e := transition{State: NewState()}
	first := boot
	first.Declared.HBA, first.DeclaredSettings = []string{"host all all all reject"}, []string{"ttl"}
	first.apply(e)
	r := e.Cluster.Declaration
	require.True(t, r.HasHBA, "after the bootstrap")
	require.True(t, slices.Equal(r.Settings, first.DeclaredSettings), "after the bootstrap")
	require.True(t, e.Cluster.Parameters.Scopes[ClusterScope].Equal(first.Declared), "after the bootstrap: %+v",
		e.Cluster)
	DeclarationPut{DeclarationRecord{IsInitialized: true}}.apply(e)
	DeclarationPut{DeclarationRecord{Digest: "late"}}.apply(e)
	if !e.Cluster.Declaration.IsInitialized {
		t.Error("the first-start SQL would run again")
	}
}
