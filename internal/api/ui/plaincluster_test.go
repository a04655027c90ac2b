package ui_test

import (
	"regexp"
	"strings"
	"testing"
	"testing/synctest"

	"matriarch/fsm"
	"matriarch/internal/view"
	"matriarch/test/harness/uitest"
	"matriarch/test/harness/viewtest"
)

func TestPagesWithoutCitusDoNotMentionGroups(t *testing.T) {
	// The description of a setting is the same in every cluster, and may say what the setting does with Citus.
	tags := regexp.MustCompile(`<td data-label="Meaning">[^<]*|<[^>]*>`)
	for state := range uitest.States {
		if state == "no-state" {
			continue
		}
		synctest.Test(t, func(t *testing.T) {
			v := newOperatorClient(t, state)
			v.WithLock(func() { v.State = viewtest.WithoutCitus(view.Status{State: v.State}).State })
			for _, path := range append([]string{"/ui/group/1/maintenance-begin"}, uitest.Pages...) {
				body := v.get(path).Body.String()
				if found := viewtest.GroupWords.FindAllString(tags.ReplaceAllString(body, " "), -1); found != nil {
					t.Errorf("%s: %s: %q", state, path, found)
				}
				if strings.Contains(body, `href="/ui/citus"`) {
					t.Errorf("%s: %s links to the Citus page", state, path)
				}
			}
		})
	}
}

func TestSettingsPageNamesOverridingNodes(t *testing.T) {
	v := newOperatorClient(t, "healthy")
	v.WithLock(func() {
		viewtest.ChangeNode(&view.Status{State: v.State}, "work1-1", func(n *fsm.Node) {
			n.Settings = map[string]string{"work_mem": "digest"}
		})
	})
	v.wantResponse(v.get("/ui/settings"), 200, "64MB (overridden by the configuration file of work1-1)")
}
