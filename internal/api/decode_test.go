package api

import "testing"

func TestDecodeErrorsNameNoGoTypes(t *testing.T) {
	for body, want := range map[string]string{
		`[1]`:        "expected a JSON object, but found a JSON array",
		`{"type":1}`: `key "type" must be a JSON string, not a JSON number`,
		`{"x":1}`:    `unknown key "x"`,
		`{`:          "the request body is not valid JSON: unexpected EOF",
	} {
		if err := decodeBody([]byte(body), &patroniSlot{}); err == nil || err.Error() != want {
			t.Errorf("%s: got %v, want %q", body, err, want)
		}
	}
}
