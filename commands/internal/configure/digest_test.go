package configure

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/spec"
)

// Configuration digests must not change between releases. released.json has every field of format 2, in the order in
// which that release hashed them.
func TestDigestIsThatOfReleases(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("testdata/released.json")
	require.NoError(t, err)
	var c spec.Configuration
	require.NoError(t, json.Unmarshal(text, &c))
	var released bytes.Buffer
	require.NoError(t, json.Compact(&released, text))
	require.Equal(t, fmt.Sprintf("%x", sha256.Sum256(released.Bytes())), digestOf(c))
}

func TestDigestIgnoresFieldOrder(t *testing.T) {
	t.Parallel()
	one := inDigestOrder("", []byte(`{"links":[],"channels":{"q":{"new":{"b":1,"a":2},"policy":{"audited":true,"lease":"1s"}}}}`))
	other := inDigestOrder("", []byte(`{"channels":{"q":{"policy":{"lease":"1s","audited":true},"new":{"a":2,"b":1}}},"links":[]}`))
	require.Equal(t, string(one), string(other))
}

// Release 1.14.0 gave a file with singleActive: false the digest of one that omits it.
func TestSingleActiveOffIsNewUnlessAnEarlierReleaseHasAppliedIt(t *testing.T) {
	t.Parallel()
	file := func(singleActive *bool) spec.Configuration {
		return spec.Configuration{Points: []spec.PointSettings{{Stream: "s", Point: "p", SingleActive: singleActive}}}
	}
	omitted, off, on := file(nil), file(new(false)), file(new(true))
	catalog := spec.Catalog{Applied: &spec.Applied{}, AppliedData: fmt.Appendf(nil, `{"files": [%q]}`, digestOf(omitted))}
	applyAtStartup := func(c spec.Configuration) {
		before, err := currentCatalog{catalog}.lastApplied()
		require.NoError(t, err)
		after := before.afterApplying(c, digestOf(c), nil, nil)
		after.AppliedBy = byStartup
		catalog.AppliedData, err = json.Marshal(after)
		require.NoError(t, err)
	}
	require.True(t, IsLastApplied(catalog, off), "an upgrade applies nothing")
	applyAtStartup(on)
	require.True(t, IsSupersededAtStartup(catalog, off), "the file stays known")
	applyAtStartup(omitted)
	require.False(t, IsLastApplied(catalog, off))
	applyAtStartup(on)
	require.False(t, IsSupersededAtStartup(catalog, off))
}
