package eventstore_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
)

// Hash chain seals from earlier releases still verify after payloads are erased, and verification still detects every
// other change.
func TestChainAfterErasure_Long(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	c.append(3000)
	c.sealUnsalted()
	erase := func(ids string) {
		t.Helper()
		c.exec(`select leat_core.erase_contents($1::text::bigint[], 'officer', 'asked')`, ids)
	}
	erase("{5,7,2000}")
	erase("{5,8}") // message 5 is already erased
	require.Empty(t, c.verify(nil).Faults, "the events are not sealed yet")
	c.append(10)
	erase("{3010}") // erase a message that is not sealed yet
	c.sealUnsalted()
	require.Empty(t, c.verify(nil).Faults)
	var left int
	require.NoError(t, c.pool.QueryRow(t.Context(), `select count(*) from leat.events
		where kind = 'message.published' and payload is null and headers ? 'leat-erased'`).Scan(&left))
	require.Equal(t, 5, left)

	const event = ` where position = (select min(position) from leat.events where kind = 'message.erased')`
	for what, change := range map[string][2]string{
		"the payload was put back": {
			`update leat.events set payload = 'xxxxx', headers = '{"b": 1, "a": 1.50}' where position = 5`,
			`update leat.events e set payload = null, headers = (select headers from leat.events where position = 7) where position = 5`,
		},
		"another payload was put there": {
			`update leat.events set payload = 'y' where position = 5`, `update leat.events set payload = null where position = 5`,
		},
		"headers were put back": {
			`update leat.events set headers = headers || '{"b": 1}' where position = 5`, `update leat.events set headers = headers - 'b' where position = 5`,
		},
		"another column was changed": {
			`update leat.events set actor = 'nobody' where position = 5`, `update leat.events set actor = 'test' where position = 5`,
		},
		"a payload has gone without an event": {
			`update leat.events set payload = null, headers = (select headers from leat.events where position = 7) where position = 9`,
			`update leat.events set payload = 'xxxxxxxxx', headers = '{"b": 1, "a": 1.50}' where position = 9`,
		},
		"a digest was forged": {
			`update leat.events set data = jsonb_set(data, '{payloads,0}', to_jsonb(repeat('0', 64)))` + event,
			`update leat.events set data = jsonb_set(data, '{payloads,0}', to_jsonb(encode(sha256('xxxxx'), 'hex')))` + event,
		},
		"the event has gone": {
			`update leat.events set kind = 'link.deleted'` + event,
			`update leat.events set kind = 'message.erased' where kind = 'link.deleted'`,
		},
	} {
		c.tamper(change[0])
		kinds, faults := c.faults()
		require.Contains(t, kinds, domain.FaultChanged, what)
		require.LessOrEqual(t, faults[0].From, domain.Position(9), what)
		c.tamper(change[1])
		require.Empty(t, c.verify(nil).Faults, "undone: %s", what)
	}
}

// A long erasure runs transactions almost back to back. Sealing (extending the hash chain) must wait for its turn
// between them, or it would starve.
func TestSealWaitsForErasure(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	c.append(10)
	erasing, err := c.pool.Begin(t.Context())
	require.NoError(t, err)
	_, err = erasing.Exec(t.Context(), `select pg_advisory_xact_lock(leat_core.lock_class('erase'), 1)`)
	require.NoError(t, err)
	sealed := make(chan *domain.Seal, 1)
	go func() {
		seal, err := c.store.Seal(context.Background(), 0)
		assert.NoError(t, err)
		sealed <- seal
	}()
	select {
	case <-sealed:
		t.Fatal("the sealer did not wait")
	case <-time.After(300 * time.Millisecond):
	}
	require.NoError(t, erasing.Commit(t.Context()))
	require.NotNil(t, <-sealed)
}
