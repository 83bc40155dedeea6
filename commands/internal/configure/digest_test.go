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
