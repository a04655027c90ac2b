package session

import (
	"bytes"
	"encoding/gob"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestExportedStateIsBounded(t *testing.T) {
	largest := exportedState{State: state{Statements: make([]statement, maxExportedStatements)}}
	largest.State.Statements[1] = statement{Name: "\xe4", SQL: string(make([]byte, 2*maxExportedSize))}
	encoded, err := largest.encode()
	require.NoError(t, err)
	decoded, err := decodeState(encoded)
	require.NoError(t, err)
	require.Equal(t, largest, decoded)

	for name, forged := range map[string]state{
		"statements": {Statements: make([]statement, maxExportedStatements+1)},
		"parameters": {Settings: make([]setting, maxExportedSize)},
	} {
		_, err := exportedState{State: forged}.encode()
		require.ErrorAs(t, err, new(Obstacle), name)
		var buffer bytes.Buffer
		require.NoError(t, gob.NewEncoder(&buffer).Encode(exportedState{State: forged}))
		_, err = decodeState(buffer.Bytes())
		require.ErrorAs(t, err, new(Obstacle), name)
	}
}
