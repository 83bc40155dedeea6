package spec_test

import (
	"bytes"
	"flag"
	"go/format"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"text/template"

	"github.com/stretchr/testify/require"

	"leat/eventstore/spec"
)

var update = flag.Bool("update", false, "rewrite the generated files")

// The Go files generated from spec.PolicyPatch are up to date.
func TestGeneratedPolicy(t *testing.T) {
	t.Parallel()
	templates := template.Must(template.New("").Funcs(template.FuncMap{"join": strings.Join}).ParseFiles("testdata/policy.tmpl"))
	for name, path := range map[string]string{
		"spec":    "policy_gen.go",
		"policy":  "../../commands/internal/policy/policy_gen.go",
		"queries": "../../queries/channel_gen.go",
	} {
		text := bytes.NewBufferString("// Code generated from eventstore/spec/policy.go by TestGeneratedPolicy. DO NOT EDIT.\n\n")
		require.NoError(t, templates.ExecuteTemplate(text, name, members(name == "queries")))
		want, err := format.Source(text.Bytes())
		require.NoError(t, err, text.String())
		if *update {
			require.NoError(t, os.WriteFile(path, want, 0o644))
		}
		have, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, string(want), string(have), "run go test ./eventstore/spec -update")
	}
}

// member is a field of PolicyPatch, or a group of fields, as the templates see it.
type member struct {
	spec.PolicyField
	Name, JSON string
	Selector   string // Go selector of the value in the generated struct
	Type, Wire string // the field's type in the Go struct and in the JSON struct
	Members    []member
}

type policy struct{ Top, Leaves []member }

// members returns the policy's fields for the code generation templates. With flat, nested fields move to the top level
// and are named after their database columns.
func members(flat bool) (p policy) {
	patch := reflect.TypeFor[spec.PolicyPatch]()
	for _, f := range spec.PolicyFields() {
		top, field, names := patch.Field(f.Index[0]), patch.FieldByIndex(f.Index), strings.Split(f.Path, ".")
		m := member{PolicyField: f, Name: field.Name, JSON: names[len(names)-1], Selector: field.Name}
		m.Wire = strings.TrimPrefix(field.Type.Elem().String(), "spec.")
		m.Type = strings.Replace(m.Wire, "Duration", "time.Duration", 1)
		if len(names) == 1 {
			p.Top, p.Leaves = append(p.Top, m), append(p.Leaves, m)
			continue
		}
		if m.Selector = top.Name + "." + field.Name; flat {
			m.Selector = ""
			for word := range strings.SplitSeq(f.Column, "_") {
				m.Selector += strings.ToUpper(word[:1]) + word[1:]
			}
		}
		if f.Index[1] == 0 {
			about := spec.PolicyField{For: f.For, Doc: top.Tag.Get("doc")}
			p.Top = append(p.Top, member{PolicyField: about, Name: top.Name, JSON: names[0], Type: top.Name, Wire: top.Name})
		}
		group := &p.Top[len(p.Top)-1]
		group.Members, p.Leaves = append(group.Members, m), append(p.Leaves, m)
	}
	return p
}

func (m member) Of(kind string) bool { return slices.Contains(m.For, kind) }

func (m member) QueueOnly() bool { return !m.Of("stream") && !m.Of("exchange") }

// Optional reports whether the policy field applies to only some of the channel kinds that its enclosing struct applies
// to.
func (m member) Optional() bool { return !m.Of("queue") || m.Of("stream") != m.Of("exchange") }

// Sparse reports whether the field is left out while it has its zero value.
func (m member) Sparse() bool {
	return m.Index != nil && reflect.TypeFor[spec.PolicyPatch]().FieldByIndex(m.Index).Tag.Get("omit") == "unset"
}

// AddedLater reports whether the field is younger than its group, so that the responses of older brokers lack it.
func (m member) AddedLater() bool {
	return reflect.TypeFor[spec.PolicyPatch]().FieldByIndex(m.Index).Tag.Get("required") == "false"
}
