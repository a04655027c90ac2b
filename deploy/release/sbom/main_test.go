package main

import (
	"bytes"
	"encoding/json"
	"os"
	"strings"
	"testing"
)

// TestSBOMOfTestBinary builds the bill of materials of the test binary, which has build information like any Go
// program.
func TestSBOMOfTestBinary(t *testing.T) {
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	var a, b bytes.Buffer
	if err := run([]string{"-version", "1.2.3", exe}, &a); err != nil {
		t.Fatal(err)
	}
	if err := run([]string{"-version", "1.2.3", exe}, &b); err != nil || !bytes.Equal(a.Bytes(), b.Bytes()) {
		t.Errorf("the second run failed or gave different output: %v", err)
	}
	var got document
	if err := json.Unmarshal(a.Bytes(), &got); err != nil {
		t.Fatal(err)
	}
	p := got.Metadata.Component
	if p.Version != "1.2.3" || len(p.Hashes) != 1 || len(p.Hashes[0].Content) != 64 ||
		got.Components[0].Name != "std" || !strings.HasPrefix(got.Components[0].Version, "1.") {
		t.Errorf("got %+v, %+v", p, got.Components[0])
	}
	if len(got.Dependencies[0].DependsOn) != len(got.Components) {
		t.Errorf("got %+v", got.Dependencies)
	}
}

func TestInvalidArgumentsAreRejected(t *testing.T) {
	for _, args := range [][]string{{}, {"a", "b"}, {"/nowhere"}, {"main.go"}} {
		if err := run(args, &bytes.Buffer{}); err == nil {
			t.Errorf("%v: no error", args)
		}
	}
}
