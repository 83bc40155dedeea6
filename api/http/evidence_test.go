package httpapi_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/evidence"
)

// signingKey returns the file of a new key.
func signingKey(tb testing.TB) string {
	tb.Helper()
	key, err := evidence.NewKey("leat")
	require.NoError(tb, err)
	file := filepath.Join(tb.TempDir(), "signing.key")
	require.NoError(tb, evidence.Keys{key}.Create(file))
	return file
}

// The cryptographic proof of a message covers all of its events, even for a long history. It stays valid when data that
// the user may not read is withheld.
func TestProofOfLimitedUser(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	shop := admin.user("shop", "application", may("orders", "read"))
	admin.declare("orders", `{}`)
	admin.declare("secret", `{}`)
	id := admin.publish("orders", `{"payload":1}`)
	receipts := `{"receipts":["` + admin.poll("orders", 1)[0].Receipt + `"]`
	for range 110 {
		admin.must(200, "POST", "/v1/queues/orders/extend", receipts+`,"lease":"1h"}`)
	}
	admin.must(200, "POST", "/v1/queues/orders/nack", receipts+`,"action":"dead-letter"}`)
	admin.must(200, "POST", "/v1/queues/orders/dead-letters/recover", `{"all":true,"to":"secret"}`)

	proof, err := evidence.ParseProof(shop.must(200, "GET", "/v1/messages/"+id.String()+"/proof", "").body)
	require.NoError(t, err)
	keys, err := evidence.Trust(read[api.LogCheckpoint](shop.must(200, "GET", "/v1/log/checkpoint", "")).Keys...)
	require.NoError(t, err)
	verified, err := proof.Verify(keys, nil)
	require.NoError(t, err)
	require.False(t, verified.Truncated)
	kinds := map[string]int{}
	for _, e := range verified.Events {
		require.Equal(t, "orders", e.Channel)
		if kinds[e.Kind]++; e.Kind == string(eventstore.MessageRedriven) {
			require.Equal(t, []string{"data"}, e.Withheld)
		}
	}
	require.Subset(t, kinds, map[string]int{"channel.declared": 1, "message.published": 1, "message.extended": 110, "message.redriven": 1})
}
