package config

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"
)

const referenceHead = `<!-- Made from the code by 'go generate ./internal/config'; change the struct there. -->
# Configuration

Each node has one YAML file, named with ` + "`--config`" + `. ` + "`matriarch bootstrap`" + ` and ` + "`matriarch join`" + ` write it, mode 0600;
` + "`matriarch config validate`" + ` checks it. A key that is not listed here is an error. The file describes this node only: what concerns the
cluster (lease times, durability) is kept in the replicated state, and secrets are never in the file but in ` + "`<state_dir>/secrets`" + `
(directory mode 0700, files 0600).

A default in *italics* is worked out from other values or from the machine when the key is empty or missing. Directories must be absolute,
and none may lie inside the data directory.

`

// Reference renders every key as a Markdown page: key, type, default, meaning.
func Reference() string {
	var b strings.Builder
	b.WriteString(referenceHead)
	b.WriteString("| key | type | default | meaning |\n|---|---|---|---|\n")
	walkLeafKeys(reflect.ValueOf(Default()), "", func(f field, v reflect.Value) {
		help := f.help
		if len(f.values) > 0 {
			help += " One of " + strings.Join(f.values, ", ") + "."
		}
		fmt.Fprintf(&b, "| `%s` | %s | %s | %s |\n", f.path, shortType(f), defaultText(f, v), strings.ReplaceAll(help, "|", `\|`))
	})
	return b.String()
}

func shortType(f field) string {
	if f.kind == durationType {
		return "time"
	}
	switch f.kind.Kind() {
	case reflect.Bool:
		return "boolean"
	case reflect.Int:
		return "integer"
	case reflect.Slice:
		return "list"
	case reflect.Map:
		if f.inline {
			return "text"
		}
		return "map"
	default:
		return "text"
	}
}

func defaultText(f field, v reflect.Value) string {
	switch {
	case f.derived != "":
		return "*" + strings.NewReplacer("<", `\<`, ">", `\>`, "_", `\_`).Replace(f.derived) + "*"
	case f.path == "node.id" || f.path == "node.name":
		return "required"
	case v.IsZero() && (v.Kind() == reflect.String || v.Kind() == reflect.Map || v.Kind() == reflect.Slice):
		return "none"
	default:
		return fmt.Sprintf("`%v`", v.Interface())
	}
}

// Sample renders the completed defaults as a commented file, the starting point for people who write theirs by hand.
func Sample() string {
	var b strings.Builder
	b.WriteString("# Matriarch's configuration of one node. Every value shown is the default; node.id, node.name and advertise must be set.\n")
	enc := yaml.NewEncoder(&b)
	enc.SetIndent(2)
	// Encoding a tree of texts into memory cannot fail.
	_ = enc.Encode(sampleMapping(reflect.ValueOf(Default().Complete()), ""))
	_ = enc.Close()
	return b.String()
}

func sampleMapping(v reflect.Value, prefix string) *yaml.Node {
	n := &yaml.Node{Kind: yaml.MappingNode}
	for _, f := range fieldsOf(v.Type(), prefix) {
		if f.inline {
			continue
		}
		key := &yaml.Node{Kind: yaml.ScalarNode, Value: f.key}
		if f.help != "" {
			key.HeadComment = f.help
		}
		value := &yaml.Node{}
		if f.kind.Kind() == reflect.Struct {
			value = sampleMapping(v.Field(f.index), f.path)
		} else {
			_ = value.Encode(v.Field(f.index).Interface())
		}
		n.Content = append(n.Content, key, value)
	}
	return n
}

var update = flag.Bool("update", false, "rewrite the generated files")

// TestGenerated fails when the struct has changed and the files made from it have not.
func TestGenerated(t *testing.T) {
	for path, want := range map[string]string{
		filepath.Join("..", "..", "docs", "configuration.md"): Reference(),
		"sample.yaml": Sample(),
	} {
		if *update {
			if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		got, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(string(got), want); diff != "" {
			t.Errorf("%s is out of date, run 'go generate ./internal/config' (-file +code):\n%s", path, diff)
		}
	}
}

func TestSampleIsTheDefault(t *testing.T) {
	got, err := Parse([]byte(Sample()), "sample.yaml")
	if err != nil {
		t.Fatal(err)
	}
	want := Default().Complete()
	want.Peers, want.PostgreSQL.HBA, want.PostgreSQL.Parameters = []string{}, []string{}, map[string]string{}
	want.PostgreSQL.TablespaceMap = map[string]string{}
	want.API.Allow, want.API.Names, want.Certificates.Names = []string{}, []string{}, []string{}
	want.Hooks.PrePromote, want.Hooks.FenceCommand, want.Hooks.OnRoleChange, want.Hooks.BeforeStop = []string{}, []string{}, []string{}, []string{}
	want.Hooks.Patroni = Callbacks{[]string{}, []string{}, []string{}, []string{}, []string{}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-default +sample):\n%s", diff)
	}
}

func TestEveryKeyIsExplained(t *testing.T) {
	reference := Reference()
	walkLeafKeys(reflect.ValueOf(Default()), "", func(f field, _ reflect.Value) {
		if len(f.help) < 15 || !strings.HasSuffix(f.help, ".") {
			t.Errorf("%s: the help %q is no sentence", f.path, f.help)
		}
		if !strings.Contains(reference, "| `"+f.path+"` |") {
			t.Errorf("%s is not in the reference", f.path)
		}
	})
}
