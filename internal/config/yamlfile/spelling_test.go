package yamlfile

import "testing"

func TestClosestMatch(t *testing.T) {
	keys := []string{"listen", "advertise", "data_dir", "id"}
	for key, want := range map[string]string{
		"lisen": "listen", "lsiten": "listen", "LISTEN": "listen", "advertize": "advertise", "data-dir": "data_dir",
		"datadir": "data_dir",
		"ttl":     "", "x": "", "": "", "zone": "", "di": "id",
	} {
		if got := ClosestMatch(key, keys); got != want {
			t.Errorf("ClosestMatch(%q) = %q, want %q", key, got, want)
		}
	}
}
