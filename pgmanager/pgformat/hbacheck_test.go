package pgformat

import (
	"strings"
	"testing"
)

func TestWarnIfLocalClientsExcluded(t *testing.T) {
	for name, tt := range map[string]struct {
		hba  []string
		want int
	}{
		"none":                {nil, 0},
		"a subnet":            {[]string{"host all all 10.0.0.0/8 scram-sha-256"}, 1},
		"two subnets":         {[]string{"hostssl app app 10.0.0.0/8 cert", "host all all fd00::/8 scram-sha-256"}, 1},
		"a host by name":      {[]string{"host all all db.example.org scram-sha-256"}, 1},
		"with the default":    {[]string{"host all all 10.0.0.0/8 scram-sha-256", "default"}, 0},
		"with the socket":     {[]string{"host all all 10.0.0.0/8 scram-sha-256", "local all all peer"}, 0},
		"from everywhere":     {[]string{"host all all 0.0.0.0/0 scram-sha-256"}, 0},
		"from this host":      {[]string{"host all all ::1/128 scram-sha-256"}, 0},
		"by address and mask": {[]string{"host all all 127.0.0.1 255.255.255.255 scram-sha-256"}, 0},
		"a file":              {[]string{`include "/etc/postgresql/hba.conf"`}, 0},
	} {
		if got := WarnIfLocalClientsExcluded(tt.hba); len(got) != tt.want {
			t.Errorf("%s: %q", name, got)
		}
	}
}

func TestWarnOfWeakHBALines(t *testing.T) {
	const remote = "allows connections without TLS, allows remote superuser logins"
	for line, want := range map[string]string{
		"host all all 0.0.0.0/0 trust":                          "requires no password, " + remote,
		"host all all 10.0.0.0 255.0.0.0 md5 # old":             "accepts MD5 password hashes, " + remote,
		"hostssl app app 10.0.0.0/8 scram-sha-256":              "",
		"hostssl app,web all 10.0.0.0/8 scram-sha-256":          "allows remote superuser logins",
		"hostssl app app 10.0.0.0/8 trust clientcert=verify-ca": "",
		"local all all trust":                                   "requires no password",
		"local all postgres peer":                               "", "host all all 127.0.0.1/32 scram-sha-256": "",
		"host all all all reject": "",
		"default":                 "", "include more.conf": "", "host all": "",
	} {
		got := strings.Join(WarnOfWeakHBALines([]string{line}), "")
		if want == "" && got != "" || !strings.HasSuffix(got, want) {
			t.Errorf("%s: %q, want %q", line, got, want)
		}
	}
}

func TestValidateHBALines(t *testing.T) {
	for line, want := range map[string]string{
		"host all all 10.0.0.0/8 scram-sha-256": "", "default": "", "local all all peer map=users": "",
		"hostssl app app samenet cert clientcert=verify-full # note": "",
		"host all all 10.0.0.0 255.0.0.0 md5":                        "", `host "my app" all all trust`: "",
		"host app, web all all trust":            "",
		"include_dir hba.d":                      "",
		"host all all 10.0.0.0/33 scram-sha-256": "not a valid network",
		"host all all 10.0.0.0/8 scramsha":       "scramsha is not an authentication method",
		"hots all all all trust":                 "must start with",
		"host all all trust":                     "a column is missing",
	} {
		if err := ValidateHBALines("postgresql.hba", []string{line}); want == "" && err != nil || want != "" &&
			(err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %v, want %q", line, err, want)
		}
	}
}
