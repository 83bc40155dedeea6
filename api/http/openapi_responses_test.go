package httpapi_test

import (
	"encoding/json"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	httpapi "leat/api/http"
)

// A generated client that validates responses and WebSocket frames has to accept the fields of a later release.
func TestDocumentAllowsNewFieldsInResponses(t *testing.T) {
	t.Parallel()
	var doc struct {
		Paths      map[string]map[string]struct{ Responses any }
		Components struct{ Schemas map[string]any }
	}
	require.NoError(t, json.Unmarshal(httpapi.Document("dev"), &doc))
	seen := map[string]bool{}
	var check func(owner string, part any)
	check = func(owner string, part any) {
		switch part := part.(type) {
		case []any:
			for _, item := range part {
				check(owner, item)
			}
		case map[string]any:
			if allowed, ok := part["additionalProperties"].(bool); ok {
				assert.True(t, allowed, "%s refuses new fields", owner)
			}
			if ref, ok := part["$ref"].(string); ok && !seen[path.Base(ref)] {
				name := path.Base(ref)
				seen[name] = true
				check(name, doc.Components.Schemas[name])
			}
			for _, member := range part {
				check(owner, member)
			}
		}
	}
	for route, operations := range doc.Paths {
		for method, operation := range operations {
			check(method+" "+route, operation.Responses)
		}
	}
	for name, schema := range doc.Components.Schemas {
		if strings.HasSuffix(name, "Frame") {
			check(name, schema)
		}
	}
	require.Contains(t, seen, "Problem")
	require.Contains(t, doc.Components.Schemas, "DeliveriesFrame")
}
