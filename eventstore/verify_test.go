package eventstore_test

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// requireFault requires that a verification finds a fault with a text.
func (c *chain) requireFault(text string) {
	c.t.Helper()
	require.Contains(c.t, fmt.Sprint(c.verify(nil).Faults), text)
}

// Verification detects a database owner who changes sealed events and disguises the change as an erasure.
func TestForgedErasuresAreFound(t *testing.T) {
	t.Parallel()
	const (
		impossible, unaccounted = "no erasure produces", "no message.erased event accounts"
		failure                 = 11
	)
	c := newChain(t)
	signing(t, c.store)
	c.publish(10)
	c.exec(`select leat_core.append('message.dead_lettered', 1, 'billing', '{3,5}', '{"reason": "rejected", "detail": "no", "errorClass": "Bug"}')`)
	c.exec(`select leat_core.append('user.created', null, 'ann', null, '{"role": "reader"}')`)
	c.checkpoint()
	erasure := c.erase(1, "")
	marker := fmt.Sprintf(`payload = null, headers = '{"leat-erased": %d}'`, erasure)
	listed := func(position int) {
		c.exec(`select leat_core.append('message.erased', null, 'officer', '{}', $1::text::jsonb)`, fmt.Sprintf(`{"edits": [{"events": [%d], "op": "data"}]}`, position))
	}
	c.exec(`create table public.events as table leat.events; create table public.segments as table leat.tree_segments`)
	for what, forgery := range map[string]struct {
		position domain.Position
		set      string
		before   func()
		fault    string
	}{
		"another header":             {position: 3, set: `headers = '{"iban": "XX99"}'`, fault: impossible},
		"no headers":                 {position: 3, set: `headers = null`, fault: impossible},
		"only the payload":           {position: 3, set: `payload = null`, fault: impossible},
		"only the key":               {position: 3, set: `routing_key = ''`, fault: impossible},
		"a key of an erased message": {position: 1, set: `routing_key = 'other'`, fault: impossible},
		"a header beside the marker": {position: 1, set: `headers = headers || '{"other-header": 1}'`, fault: impossible},
		"a content type":             {position: 1, set: `content_type = 'text/plain'`, fault: impossible},
		"a dedup id":                 {position: 1, set: `data = '{"dedupId": "other"}'`, fault: impossible},
		"the erasure of another":     {position: 3, set: marker, fault: unaccounted},
		"an erasure that is not":     {position: 3, set: `payload = null, headers = '{"leat-erased": 999}'`, fault: unaccounted},
		"another reason": {
			position: failure, set: `data = data || '{"detail": "fraud", "errorClass": "erased"}'`, before: func() { listed(failure) }, fault: impossible,
		},
		"a kind that is never erased": {position: 12, set: `data = '{"role": "admin"}'`, before: func() { listed(12) }, fault: impossible},
		"an edit that is not listed":  {position: failure, set: `data = data || '{"detail": "erased", "errorClass": "erased"}'`, fault: unaccounted},
		"an edit that is used twice": {
			position: failure, set: `data = data || '{"reason": "expired"}'`, fault: unaccounted,
			before: func() {
				c.erase(5, `{"events": [11], "op": "data", "path": ["detail"], "value": "erased"},
					{"events": [11], "op": "data", "path": ["errorClass"], "value": "erased"}`, failure)
				require.Empty(t, c.verify(nil).Faults)
			},
		},
	} {
		if forgery.before != nil {
			forgery.before()
		}
		require.NoError(t, c.redact(forgery.position, forgery.set), what)
		require.Contains(t, fmt.Sprint(c.verify(nil).Faults), forgery.fault, what)
		c.exec(`begin; set local session_replication_role = replica; delete from leat.events; delete from leat.tree_segments;
			insert into leat.events table public.events; insert into leat.tree_segments table public.segments; commit`)
	}
	require.Empty(t, c.verify(nil).Faults)

	require.NoError(t, c.redact(3, `headers = '{"iban": "XX99"}'`))
	_, err := c.store.Prove(t.Context(), eventstore.ProofRequest{MessageID: 3, Events: []domain.Position{3}})
	require.ErrorContains(t, err, impossible)
}

// A pruned segment stores no hash above a kept event, because that would mask damage to the hashes below it.
func TestPrunedSegmentStoresOnlyTheProof(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	c.publish(512)
	c.seal()
	require.NoError(t, c.store.PruneLastSegment(t.Context(), 1))
	require.EqualValues(t, 10, c.number(`select length(hashes) / 33 from leat.tree_segments`), "the leaf, and its sibling on each of 9 levels")
}

// A forger can recompute the hash chain's digests and leave the signed Merkle root alone. So verification must check
// that every event is in the Merkle tree.
func TestForgedSealsAreFound(t *testing.T) {
	t.Parallel()
	redigest := func(c *chain) {
		seal, err := c.store.RedigestLastSeal(c.t.Context())
		require.NoError(c.t, err)
		c.tamper(`update leat.events set data = $1 where kind = 'log.sealed'`, seal)
	}
	for fault, forge := range map[string]func(c *chain){
		"event 2 was not sealed": func(c *chain) {
			require.NoError(c.t, c.store.PruneLastSegment(c.t.Context(), 1, 3))
			c.tamper(`update leat.events set payload = 'forged' where position = 2`)
			redigest(c)
		},
		"does not continue the tree": func(c *chain) {
			require.NoError(c.t, c.store.PruneLastSegment(c.t.Context(), 1, 3))
			c.tamper(`delete from leat.events where position = 2`)
			redigest(c)
		},
		"not in the Merkle tree": func(c *chain) {
			require.NoError(c.t, c.store.PruneLastSegment(c.t.Context()))
			c.tamper(`update leat.events set payload = 'forged' where position = 2`)
			redigest(c)
		},
		"has no seal": func(c *chain) { // disguise the events as sealed by an earlier release, which had no Merkle tree
			c.tamper(`update leat.tree_segments set first_position = 4, last_position = 4, members = ''`)
			c.tamper(`delete from leat.events where kind = 'log.sealed'`)
			c.sealUnsalted()
		},
		"although retention has dropped": func(c *chain) {
			c.exec(`insert into leat.log_begin (first_position, event)
				select 4, leat_core.append('log.dropped', null, 'leat', '{}', jsonb_build_object('to', 3, 'digest', data -> 'digest'))
				from leat.events where kind = 'log.sealed'`)
		},
	} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			c := newChain(t)
			c.publish(3)
			c.seal()
			forge(c)
			c.requireFault(fault)
		})
	}
}

// Tampering with events that retention has kept is detected, although a forger can also rewrite their digests in the
// log.dropped event.
func TestForgedRetentionIsFound(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	var kept []domain.Position
	for range 3 {
		kept = append(kept, domain.Position(c.number(`select leat.publish('q', 'x')`)))
		c.seal()
	}
	c.compact()
	require.NoError(t, c.store.SealAll(t.Context(), 0))

	const flip = `update leat.tree_segments set first_leaf = first_leaf # 1 where last_position = (select first_position - 1 from leat.log_begin)`
	c.tamper(flip)
	c.requireFault("does not continue the tree")
	c.tamper(flip)
	require.Empty(t, c.verify(nil).Faults)

	require.NoError(t, c.redact(kept[0], `payload = null, headers = '{"leat-erased": 9}'`))
	c.requireFault("no message.erased event accounts")

	c.tamper(`insert into leat.events (position, kind, channel_id, payload) values ($1, 'message.published', 1, 'forged')`, kept[2]+10)
	require.NoError(t, pgx.BeginFunc(t.Context(), c.pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(t.Context(), `set local session_replication_role = replica`); err != nil {
			return err
		}
		_, err := eventstore.ImportKeptTx(t.Context(), tx, domain.Position(c.number(`select event from leat.log_begin`)))
		return err
	}))
	c.requireFault("not in the Merkle tree")
}

// In a log that was never sealed, retention still adds the events that it keeps to the Merkle tree. But no checkpoint
// is signed before the first seal.
func TestSigningBeginsAfterRetention(t *testing.T) {
	t.Parallel()
	c := newSmallLog(t)
	c.exec(`select leat.publish('q', 'x')`)
	c.exec(endPartitionSQL)
	require.NotZero(t, c.drop())
	signing(t, c.store)
	signed, err := c.store.Checkpoint(t.Context(), 0)
	require.NoError(t, err)
	digest, err := domain.ParseDigest(signed.Digest)
	require.NoError(t, err)
	found := c.verify(&digest)
	require.Empty(t, found.Faults)
	require.True(t, found.Met)
}

func TestVerificationReleasesItsLocks_Long(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	const partitions = 18
	dbtest.Age(t, c.pool, partitions)
	require.NoError(t, c.store.SealAll(t.Context(), 0))
	c.erase(domain.Position(c.number(`select min(position) from leat.events where kind = 'message.published'`)), "")
	page, held, err := c.store.PartitionsHeld(t.Context())
	require.NoError(t, err)
	require.Empty(t, page.Faults)
	require.GreaterOrEqual(t, page.Seals, partitions)
	require.Len(t, page.Erasures, 1)
	require.LessOrEqual(t, held, int(c.number(`select count(*) from leat_core.open_partitions()`)))
}
