package pgformat

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestRenderIdent(t *testing.T) {
	lines := []string{`apps "an app" app`, `include "/etc/more"`}
	got := string(RenderIdent("boss", "repl", []string{"root", "pg"}, lines))
	_, got, _ = strings.Cut(got, "\n")
	want := "matriarch \"root\" \"boss\"\nmatriarch \"pg\" \"boss\"\n" +
		"matriarch_certificate \"boss\" \"matriarch_manager\"\n" +
		"matriarch_certificate \"boss\" \"matriarch_probe\"\n" +
		"matriarch_subject \"CN=boss\" \"boss\"\n" +
		"matriarch_subject \"CN=boss\" \"matriarch_manager\"\n" +
		"matriarch_subject \"CN=boss\" \"matriarch_probe\"\n" +
		"matriarch_subject \"CN=repl\" \"repl\"\n" +
		"apps \"an app\" app\ninclude \"/etc/more\"\n"
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	hba := string(RenderHBA(HBA{Superuser: "boss", ReplicationUser: "repl", UsesManagedIdent: true}))
	if !strings.Contains(hba, "\nlocal all \"boss\" peer map=matriarch\n") {
		t.Error(hba)
	}
}
