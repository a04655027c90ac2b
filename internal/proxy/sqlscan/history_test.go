package sqlscan

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// buildCatalog takes functions as "name: body", separated by "|". A body that ends with "--" is declared stateless.
func buildCatalog(functions string) *Catalog {
	c := new(Catalog)
	for function := range strings.SplitSeq(functions, "|") {
		function, isStateless := strings.CutSuffix(function, " --")
		name, body, _ := strings.Cut(function, ":")
		c.AddObject(Object{Name: name, Definition: body, Version: function, IsStateless: isStateless})
	}
	c.PropagateRisks()
	return c
}

func TestFormerDefinitionsCountForOlderSessions(t *testing.T) {
	for name, test := range map[string]struct {
		versions []string
		isRisky  bool
	}{
		"replaced":           {[]string{"f: EXECUTE q", "f: RETURN 1"}, true},
		"renamed":            {[]string{"f: EXECUTE q", "g: EXECUTE q"}, true},
		"created, dropped":   {[]string{"", "f: EXECUTE q", ""}, true},
		"call removed":       {[]string{"f: g()|g: EXECUTE q", "f: RETURN 1|g: EXECUTE q"}, true},
		"rewritten":          {[]string{"f: EXECUTE q", "f: RETURN 1 --"}, true},
		"other declared":     {[]string{"f: EXECUTE q", "f: g()|g: EXECUTE q", "f: g()|g: EXECUTE q --"}, true},
		"one of two":         {[]string{"f: g(), h()|g: EXECUTE q|h: EXECUTE q", "f: g()|g: EXECUTE q --"}, true},
		"harmless replaced":  {[]string{"f: RETURN 1", "f: RETURN 2"}, false},
		"unused dropped":     {[]string{"g: EXECUTE q", ""}, false},
		"declared stateless": {[]string{"f: g()|g: EXECUTE q", "f: g()|g: EXECUTE q --"}, false},
		"caller declared":    {[]string{"f: g()|g: EXECUTE q", "f: g()", "f: g() --"}, false},
	} {
		var h History
		var session Effects
		session.Scan([]byte("SELECT f()"), nil)
		for i, functions := range test.versions {
			h.Add(buildCatalog(functions), time.Unix(int64(i), 0), time.Unix(int64(i), 0))
		}
		if _, risk := h.ExamineSession(&session, time.Unix(0, 0)); (risk != "") != test.isRisky {
			t.Errorf("%s: got the risk %q", name, risk)
		}
		if _, risk := h.ExamineSession(&session, time.Unix(int64(len(test.versions)-1), 0)); risk != "" {
			t.Errorf("%s: a new session has the risk %q", name, risk)
		}
	}
}

func TestFullHistoryEndsOnlyTheOldestSessions(t *testing.T) {
	var h History
	for i := range int64(maxFormerCatalogs + 2) {
		for range 2 { // An unchanged catalog takes no room.
			c := buildCatalog(fmt.Sprintf("f: SET a.b%d = 1|g: h()|h: EXECUTE q", i))
			h.Add(c, time.Unix(i, 0), time.Unix(i, 0))
		}
	}
	var session Effects
	_, risk := h.ExamineSession(&session, time.Unix(0, 0))
	if risk != tooManyChanges || len(h.former) > maxFormerCatalogs {
		t.Errorf("got the risk %q with %d catalogs", risk, len(h.former))
	}
	if names, risk := h.ExamineSession(&session, time.Unix(1, 0)); risk != "" || len(names) != maxFormerCatalogs {
		t.Errorf("got the risk %q and the parameters %v", risk, names)
	}
}

func TestSlowReadDoesNotReplaceANewerCatalog(t *testing.T) {
	var h History
	var session Effects
	session.Scan([]byte("SELECT f()"), nil)
	h.Add(buildCatalog("f: EXECUTE q"), time.Unix(2, 0), time.Unix(3, 0))
	h.Add(buildCatalog("f: EXECUTE q --"), time.Unix(1, 0), time.Unix(4, 0))
	h.Add(buildCatalog(""), time.Unix(6, 0), time.Unix(7, 0))
	for login, isRisky := range map[int64]bool{5: true, 8: false} {
		if _, risk := h.ExamineSession(&session, time.Unix(login, 0)); (risk != "") != isRisky {
			t.Errorf("a login at %d has the risk %q", login, risk)
		}
	}
}
