package rest

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDecodeErrorsNameNoGoTypes(t *testing.T) {
	for body, want := range map[string]string{
		`[1]`:          "expected a JSON object, but found a JSON array",
		`{"type":1}`:   `key "type" must be a JSON string, not a JSON number`,
		`{"x":1}`:      `unknown key "x"`,
		`{`:            "the request body is not valid JSON: unexpected EOF",
		`{"size":"1"}`: `key "size" must be a JSON integer, not a JSON string`,
		`{"tags":1}`:   `key "tags" must be a JSON object, not a JSON number`,
	} {
		var into struct {
			Type string            `json:"type"`
			Size int64             `json:"size"`
			Tags map[string]string `json:"tags"`
		}
		err := decodeBody([]byte(body), &into)
		require.Error(t, err, body)
		require.Equal(t, want, err.Error(), body)
	}
}
