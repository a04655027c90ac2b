package pgformat

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestRenderIdent(t *testing.T) {
	got := string(RenderIdent("boss", []string{"root", "pg"}, []string{`apps "an app" app`, `include "/etc/more"`}))
	_, got, _ = strings.Cut(got, "\n")
	want := "matriarch \"root\" \"boss\"\nmatriarch \"pg\" \"boss\"\n" +
		"matriarch_certificate \"boss\" \"matriarch_manager\"\n" +
		"matriarch_certificate \"boss\" \"matriarch_probe\"\n" +
		"apps \"an app\" app\ninclude \"/etc/more\"\n"
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	hba := string(RenderHBA(HBA{Superuser: "boss", ReplicationUser: "repl", UsesManagedIdent: true}))
	if !strings.Contains(hba, "\nlocal all \"boss\" peer map=matriarch\n") {
		t.Error(hba)
	}
}
