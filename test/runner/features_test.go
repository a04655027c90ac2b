package main

import (
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFeaturesCoverWholeClusters(t *testing.T) {
	tests, err := listTests(t.Context(), "../..")
	require.NoError(t, err)
	anyFeature, err := compileFeatures(strings.Join(slices.Collect(maps.Keys(features)), ","))
	require.NoError(t, err)
	wholeClusters := regexp.MustCompile(`^test/(e2e|takeover|chaos)/`)
	for _, test := range tests {
		if wholeClusters.MatchString(test.file) && !anyFeature.MatchString(test.String()) {
			t.Errorf("%s belongs to no feature in features.go", test)
		}
	}
	for name, patterns := range features {
		for _, pattern := range patterns {
			if len(selectTests(tests, regexp.MustCompile("(?i)"+pattern))) == 0 {
				t.Errorf("the pattern %q of the feature %s matches no test", pattern, name)
			}
		}
	}
}

func TestSelectFeature(t *testing.T) {
	tests := []testFunc{
		{"citus/a_test.go", "TestA"},
		{"deploy/packages/a_test.go", "TestRPMMatchesDeb"},
		{"test/e2e/sites_test.go", "TestSitesWithCitus"},
		{"test/e2e/users_test.go", "TestUsers"},
		{"test/takeover/a_test.go", "TestUndo"},
	}
	citus := testPackage{"citus", []string{"TestA"}, false}
	takeover := testPackage{"test/takeover", []string{"TestUndo"}, false}
	for list, want := range map[string][]testPackage{
		"":               {citus, {"test/e2e", []string{"TestSitesWithCitus", "TestUsers"}, false}, takeover},
		"citus":          {citus, {"test/e2e", []string{"TestSitesWithCitus"}, true}},
		"sites,takeover": {{"test/e2e", []string{"TestSitesWithCitus"}, true}, takeover},
	} {
		pattern, err := compileFeatures(list)
		require.NoError(t, err)
		require.Equal(t, want, selectTests(tests, pattern), list)
	}
	for _, list := range []string{"backup", "citus,"} {
		_, err := compileFeatures(list)
		require.ErrorContains(t, err, "the features are adoption, backups", list)
	}
}

func TestContributingNamesEveryFeature(t *testing.T) {
	text, err := os.ReadFile("../../CONTRIBUTING.md")
	require.NoError(t, err)
	for name := range features {
		require.Contains(t, string(text), "\n| `"+name+"` |")
	}
}
