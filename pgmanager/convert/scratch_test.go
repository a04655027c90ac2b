package convert

import "testing"

func TestHasOnlyTrustedCode(t *testing.T) {
	for header, want := range map[string]bool{
		"f(); Type: FUNCTION; Schema: public; Owner: postgres":               true,
		"t; Type: TABLE; Schema: public; Owner: app":                         true,
		"f(); Type: FUNCTION; Schema: public; Owner: app":                    false,
		"d; Type: DOMAIN; Schema: public; Owner: app":                        false,
		"f(); Type: FUNCTION; Schema: public; Owner: x; Owner: postgres":     false,
		"f(); Type: FUNCTION; Schema: x; Owner: postgres; Owner: app":        false,
		"x; Type: TABLE; \xff(); Type: FUNCTION; Schema: public; Owner: app": false,
	} {
		if got := hasOnlyTrustedCode([]byte("--\n-- Name: "+header+"\n--\n"), []string{"postgres"}); got != want {
			t.Errorf("%q: got %t", header, got)
		}
	}
}
