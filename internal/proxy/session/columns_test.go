package session

import (
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"
)

func TestColumnsMayComeFromAnotherTable(t *testing.T) {
	describe := func(field pgproto3.FieldDescription) []byte {
		m, err := (&pgproto3.RowDescription{Fields: []pgproto3.FieldDescription{field}}).Encode(nil)
		require.NoError(t, err)
		return m
	}
	type field = pgproto3.FieldDescription
	before := describe(field{Name: []byte("a"), DataTypeOID: 23, TableOID: 12000, TableAttributeNumber: 1})
	moved := describe(field{Name: []byte("a"), DataTypeOID: 23, TableOID: 12345, TableAttributeNumber: 2})
	require.True(t, hasSameColumns(moved, before))
	for name, after := range map[string][]byte{
		"name":     describe(field{Name: []byte("b"), DataTypeOID: 23}),
		"type":     describe(field{Name: []byte("a"), DataTypeOID: 20}),
		"modifier": describe(field{Name: []byte("a"), DataTypeOID: 23, TypeModifier: 4}),
		"no data":  {'n', 0, 0, 0, 4},
	} {
		require.False(t, hasSameColumns(after, before), name)
	}
}
