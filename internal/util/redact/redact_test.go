package redact

import (
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// secretContexts are the forms in which secrets occur in the files of a support bundle. %s stands for the secret.
var secretContexts = []string{
	"password=%s",
	"primary_conninfo = 'host=10.0.0.1 user=r password=%s sslmode=prefer'",
	"ssl_passphrase_command: echo %s and more",
	"ssl_passphrase_command = 'echo %s'",
	`{"superuser_password":"%s","x":1}`,
	`{"replication_password": "%s"}`,
	`2026-01-01 LOG:  statement: ALTER ROLE app PASSWORD '%s';`,
	`{"msg":"create role app password '%s'"}`,
	"archive_command: AWS_SECRET_ACCESS_KEY=%s wal-g push",
	"url: https://user:%s@example.org/x",
	"postgres://user:%s@10.0.0.1:5432/db",
	"Authorization: Bearer %s",
	"curl -H 'Authorization: Bearer %s'",
	"mt1.c.%s",
	"-----BEGIN EC PRIVATE KEY-----\n%s\n-----END EC PRIVATE KEY-----",
	"-----BEGIN PRIVATE KEY-----\n%s\ncut off",
	"SCRAM-SHA-256$4096:%s==$x:y",
	"API_KEY=%s",
	"AZURE_STORAGE_KEY=%s",
	"VAULT_TOKEN=%s",
	`log: "password=\"%s\""`,
}

func TestSecretsAreRemovedByPattern(t *testing.T) {
	r := New(nil)
	rapid.Check(t, func(t *rapid.T) {
		secret := rapid.StringMatching(`[A-Za-z0-9_+/.-]{8,40}`).Draw(t, "secret")
		place := rapid.SampledFrom(secretContexts).Draw(t, "place")
		text := "before\n" + fmt.Sprintf(place, secret) + "\nafter: 1\n"
		got := r.Clean(text)
		// The second half of the secret must be removed too.
		if strings.Contains(got, secret[len(secret)/2:]) || !strings.Contains(got, Removed) {
			t.Fatalf("%q became %q", text, got)
		}
		if !strings.HasPrefix(got, "before\n") {
			t.Fatalf("%q became %q", text, got)
		}
	})
}

func TestSkippedLinesHaveNoSecrets(t *testing.T) {
	pieces := []string{
		"\n", "\n", "\n", "\nx\n", "\n\t", " ", "=", ":", "'", `"`, `\`, "$$", "hunter22", "PASSWORD", "passwd",
		"Secret", "credential", "api_key", "authorization", "Token", "Basic", "bearer", "md5" + strings.Repeat("0", 32),
		"\n=\n", "\n'x'", "\n\n", "passphrase",
	}
	for _, place := range secretContexts {
		pieces = append(pieces, fmt.Sprintf(place, "hunter22"))
	}
	r := New(nil)
	check := func(t rapid.TB, text string) {
		if got, want := r.applyRulesNearKeywords(text), r.applyRules(text); got != want {
			t.Fatalf("%q became %q, want %q", text, got, want)
		}
	}
	check(t, "a\npassword\n\n=\n \n'hunter22'\nb\nc\n")
	check(t, "a\npassword\n'hunter\n\t2\n\t2\n\t2\n\t2'\nb\nc\n")
	rapid.Check(t, func(t *rapid.T) {
		check(t, strings.Join(rapid.SliceOf(rapid.SampledFrom(pieces)).Draw(t, "pieces"), ""))
	})
}

func TestKnownSecretsAreRemoved(t *testing.T) {
	r := New([]string{"hunter22\n", "hunter22-and-more", "abc", ""})
	if got := r.Clean("x hunter22-and-more y hunter22 z abc"); got != "x [removed] y [removed] z abc" {
		t.Error(got)
	}
}

func TestHarmlessTextIsUnchanged(t *testing.T) {
	for _, text := range []string{
		"postgresql:\n  superuser: postgres\n  parameters:\n    work_mem: 4MB\n",
		`{"rule":"R110","reason":"lease lost 0.2 s ago","keys":["a"]}`,
		"matriarch_events_total{kind=\"promoted\",name=\"n1\"} 4\n",
		"2026-01-01 FATAL:  password authentication failed for user \"app\"\n",
		"host all all 0.0.0.0/0 scram-sha-256\n",
		"-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n",
		"https://10.0.0.1:8008/patroni",
	} {
		if got := New(nil).Clean(text); got != text {
			t.Errorf("%q became %q", text, got)
		}
	}
}

func TestFragmentsFindAValueInEveryForm(t *testing.T) {
	for _, tc := range []struct{ value, text, want string }{
		{"curl -u a:pw -T %p x/%f", "was: curl -u a:pw -T pg_wal/01 x/01", "was: [removed] pg_wal/01 x/01"},
		{`sshpass -p "hunter two" scp`, `{"m":"-p \"hunter two\" scp"}`, `{"m":"-p \"[removed]\" scp"}`},
		{"push -p 'pw' %p", "push -p 'pw' 01 failed", "[removed] 01 failed"},
		{"X=Hunter22 push >/dev/null", `sh: Hunter22: not found`, "sh: [removed]: not found"},
		{"sshpass -p correcthorse scp %p h:", "bad: correcthorse", "bad: [removed]"},
		{"push --pin=48151623 --jobs 4000 %p", "48151623, 4000", "[removed], 4000"},
		{"curl -u bob:correcthorse -T %p", "bad: correcthorse", "bad: [removed]"},
		{"VAULT=correcthorse upload %p", "upload: correcthorse", "upload: [removed]"},
		{"mysql -pS3cret99 %p", "bad: S3cret99", "bad: [removed]"},
		{"mysql -pcorrecthorse %p", "bad: correcthorse", "bad: [removed]"},
		{"tool --stanza=main archive-push %p", "archive-push failed", "archive-push failed"},
		{"notify --role primary -U postgres", "postgres is the primary", "postgres is the primary"},
		{"primary", "the primary", "the primary"},
		{"hunter", "a hunter, and hunters", "a [removed], and hunters"},
		{"100000", `{"ttl":10000000000}`, `{"ttl":10000000000}`},
		{"cp %p /mnt/Archive2/%f", "cp: cannot create /mnt/Archive2/01", "cp: cannot create /mnt/Archive2/01"},
	} {
		if got := New(Fragments(tc.value)).Clean(tc.text); got != tc.want {
			t.Errorf("with the value %q, %q became %q", tc.value, tc.text, got)
		}
	}
}

// TestForgedSecretErasesNoOtherLines checks that text that imitates the start of a secret cannot erase later log lines.
// A client can inject such text, because PostgreSQL logs the user name that the client chooses.
func TestForgedSecretErasesNoOtherLines(t *testing.T) {
	const begin, end = "-----BEGIN PRIVATE KEY-----", "-----END PRIVATE KEY-----"
	const kept = "\n2026-01-01 10:00:00 LOG:  checkpoint complete\n"
	for _, text := range []string{`user "` + begin + `"` + kept, begin + kept + end, "password '" + kept} {
		if got := New(nil).Clean(text); !strings.Contains(got, kept) {
			t.Errorf("%q became %q", text, got)
		}
	}
	line := strings.Repeat("MIIEvQ+/", 8)
	for _, separator := range []string{"\n", "\r\n", `\n`, " ", "\n10:00:00 hook: "} {
		key := strings.Join([]string{begin, line, line, end}, separator)
		if got := New(nil).Clean(key); strings.Contains(got, "MII") {
			t.Errorf("a key remains in %q", got)
		}
	}
}
