package repocheck

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	httpapi "leat/api/http"
)

// schema is a schema of the OpenAPI document, as far as types need it.
type schema struct {
	Ref                  string             `json:"$ref"`
	Type                 any                `json:"type"` // a type name, or a list of a name and "null"
	Enum                 []string           `json:"enum"`
	Items                *schema            `json:"items"`
	Properties           map[string]*schema `json:"properties"`
	AdditionalProperties any                `json:"additionalProperties"` // a schema or a bool
	Required             []string           `json:"required"`
	Description          string             `json:"description"`

	timedelta bool // the Python client accepts a timedelta here
}

// The types of the Python client are those of the OpenAPI document. To regenerate them: go test
// ./cmd/leat/internal/repocheck -run TestDocsGenerated -update.
func TestDocsGeneratedTypes(t *testing.T) {
	t.Parallel()
	const file = "../../../../api/client/python/leat/types.py"
	var document struct {
		Components struct{ Schemas map[string]*schema }
	}
	require.NoError(t, json.Unmarshal(httpapi.Document(""), &document))
	markDurations(document.Components.Schemas, reflect.TypeFor[api.PolicyPatch]())
	var fresh strings.Builder
	fresh.WriteString("\"\"\"The JSON of the HTTP API. Generated: go test ./cmd/leat/internal/repocheck -run TestDocsGenerated -update\"\"\"\n\n" +
		"from __future__ import annotations\n\nfrom datetime import timedelta\nfrom typing import Any, Literal, NotRequired, TypedDict\n")
	for _, name := range slices.Sorted(maps.Keys(document.Components.Schemas)) {
		fresh.WriteString(pythonClass(t, name, document.Components.Schemas[name]))
	}
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(fresh.String()), 0o644))
	}
	old, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, fresh.String(), string(old), "%s: write it anew with -update", file)
}

// markDurations flags the duration fields of a request type, including nested ones, so that their Python types accept a
// timedelta. The OpenAPI document declares them only as strings.
func markDurations(schemas map[string]*schema, of reflect.Type) {
	for field := range of.Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		if field.Type == reflect.TypeFor[*api.Duration]() {
			schemas[of.Name()].Properties[name].timedelta = true
		} else if field.Type.Kind() == reflect.Struct {
			markDurations(schemas, field.Type)
		}
	}
}

// pythonClass generates a Python TypedDict for a schema. It uses the functional syntax if a field is named "from",
// because the class syntax does not allow a keyword as a field name.
func pythonClass(t *testing.T, name string, s *schema) string {
	t.Helper()
	var b strings.Builder
	_, call := s.Properties["from"]
	if call {
		fmt.Fprintf(&b, "\n%s = TypedDict(\n    %q,\n    {\n", name, name)
	} else {
		fmt.Fprintf(&b, "\n\nclass %s(TypedDict):\n", name)
	}
	for _, field := range slices.Sorted(maps.Keys(s.Properties)) {
		of := pythonType(t, s.Properties[field])
		if !slices.Contains(s.Required, field) {
			of = "NotRequired[" + of + "]"
		}
		about := s.Properties[field].Description
		switch {
		case call && about != "":
			fmt.Fprintf(&b, "        # %s\n        %q: %q,\n", about, field, of)
		case call:
			fmt.Fprintf(&b, "        %q: %q,\n", field, of)
		case about != "":
			fmt.Fprintf(&b, "    %s: %s\n    \"\"\"%s\"\"\"\n", field, of, strings.ReplaceAll(about, `"`, `\"`))
		default:
			fmt.Fprintf(&b, "    %s: %s\n", field, of)
		}
	}
	switch {
	case call:
		b.WriteString("    },\n)\n")
	case len(s.Properties) == 0:
		b.WriteString("    pass\n")
	}
	return b.String()
}

func pythonType(t *testing.T, s *schema) string {
	t.Helper()
	if s.Ref != "" {
		return strings.TrimPrefix(s.Ref, "#/components/schemas/")
	}
	if len(s.Enum) > 0 {
		return `Literal["` + strings.Join(s.Enum, `", "`) + `"]`
	}
	if names, ok := s.Type.([]any); ok {
		require.Equal(t, "null", names[1])
		other := *s
		other.Type = names[0]
		return pythonType(t, &other) + " | None"
	}
	switch s.Type {
	case nil:
		return "Any"
	case "string":
		if s.timedelta {
			return "str | timedelta"
		}
		return "str"
	case "integer":
		return "int"
	case "number":
		return "float"
	case "boolean":
		return "bool"
	case "array":
		return "list[" + pythonType(t, s.Items) + "]"
	case "object":
		data, err := json.Marshal(s.AdditionalProperties)
		require.NoError(t, err)
		values := &schema{}
		require.NoError(t, json.Unmarshal(data, values))
		return "dict[str, " + pythonType(t, values) + "]"
	default:
		require.Fail(t, "unknown type", "%v", s.Type)
		return ""
	}
}
