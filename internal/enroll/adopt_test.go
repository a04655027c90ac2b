package enroll

import (
	"slices"
	"testing"

	"matriarch/fsm"
)

func TestListPossibleSecrets(t *testing.T) {
	p := fsm.Parameters{Values: map[string]string{
		"archive_command": "AWS_SECRET_ACCESS_KEY=abc wal-g wal-push %p", "app.jwt_secret": "abc",
		"password_encryption": "md5", "restore_command": "cp /archive/%f %p",
	}}
	for line, more := range map[string][]string{
		"host all all all password":                   nil,
		"host all all all ldap ldapbindpasswd=abc":    {"pg_hba.conf"},
		`host all all all radius radiussecrets="abc"`: {"pg_hba.conf"},
	} {
		p.HBA = []string{line}
		want := append([]string{"app.jwt_secret", "archive_command"}, more...)
		if got := ListPossibleSecrets(p); !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", line, got, want)
		}
	}
}
