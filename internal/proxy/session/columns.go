package session

import (
	"bytes"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"

	"matriarch/internal/proxy/wire"
)

// hasSameColumns compares two RowDescription or NoData messages. As PostgreSQL does when it plans a statement again, it
// ignores the tables from which the columns come. The catalogs of another major version have other OIDs and positions.
func hasSameColumns(a, b wire.Message) bool {
	if bytes.Equal(a, b) {
		return true
	}
	var first, second pgproto3.RowDescription
	if len(a) != len(b) || first.Decode(a.Body()) != nil || second.Decode(b.Body()) != nil {
		return false
	}
	return slices.EqualFunc(first.Fields, second.Fields, func(x, y pgproto3.FieldDescription) bool {
		return bytes.Equal(x.Name, y.Name) && x.DataTypeOID == y.DataTypeOID && x.TypeModifier == y.TypeModifier
	})
}
