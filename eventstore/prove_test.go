package eventstore_test

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/evidence"
)

// signing gives the log a key, and returns what an auditor needs.
func signing(tb testing.TB, store *eventstore.Store) (keys evidence.Keys, trusted *evidence.Trusted) {
	tb.Helper()
	key, err := evidence.NewKey("leat.test")
	require.NoError(tb, err)
	keys, store.KeyFile = evidence.Keys{key}, filepath.Join(tb.TempDir(), "signing.key")
	require.NoError(tb, keys.Create(store.KeyFile))
	trusted, err = evidence.Trust(keys.Public()...)
	require.NoError(tb, err)
	return keys, trusted
}

// publish appends messages as the broker does. They are marked as corrections of message 1, so that one proof can cover
// them all.
func (c *chain) publish(n int) {
	c.t.Helper()
	c.exec(`insert into leat.events (kind, channel_id, actor, routing_key, payload, headers, data)
		select 'message.published', 1, 'shop', 'key', convert_to('{"amount": ' || i || '}', 'UTF8'), '{"a": 1}',
			'{"dedupId": "d", "correctedOrigin": 1}'
		from generate_series(1, $1) i`, n)
}

// prove returns a proof after a round trip through JSON.
func (c *chain) prove(since int64, events ...domain.Position) *evidence.Proof {
	c.t.Helper()
	made, err := c.store.Prove(c.t.Context(), eventstore.ProofRequest{MessageID: domain.MessageID(events[0]), Events: events, Since: since})
	require.NoError(c.t, err)
	text, err := json.MarshalIndent(made, "", " ")
	require.NoError(c.t, err)
	proof, err := evidence.ParseProof(text)
	require.NoError(c.t, err)
	return proof
}

func (c *chain) checkpoint() evidence.Checkpoint {
	c.t.Helper()
	require.NoError(c.t, c.store.SealAll(c.t.Context(), 0))
	signed, err := c.store.Checkpoint(c.t.Context(), 0)
	require.NoError(c.t, err)
	checkpoint, err := evidence.ParseCheckpoint(signed.Text)
	require.NoError(c.t, err)
	return checkpoint
}

// redact runs an update of one event as an erasure does.
func (c *chain) redact(position domain.Position, set string) error {
	return c.redacting(position, fmt.Sprintf(`set local session_replication_role = replica; update leat.events set %s where position = %d`, set, position))
}

// erase erases a message, applies edits to it and to other events, and returns the message.erased event.
func (c *chain) erase(message domain.Position, edits string, others ...domain.Position) domain.Position {
	c.t.Helper()
	require.NoError(c.t, c.redacting(message, fmt.Sprintf(`select leat_core.erase_contents('{%d}', 'officer', null, '[%s]')`, message, edits), others...))
	return domain.Position(c.number(`select max(position) from leat.events where kind = 'message.erased'`))
}

func (c *chain) redacting(position domain.Position, sql string, others ...domain.Position) error {
	return pgx.BeginFunc(c.t.Context(), c.pool, func(tx pgx.Tx) error {
		r, err := eventstore.BeginRedaction(c.t.Context(), tx, append(others, position, position+1, 1<<40))
		require.NoError(c.t, err)
		_, err = tx.Exec(c.t.Context(), sql)
		require.NoError(c.t, err)
		return r.Finish(c.t.Context(), "officer")
	})
}

// Each event has a proof, wherever seals end, and each checkpoint is consistent with all earlier ones.
func TestProofsAcrossSeals(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	_, trusted := signing(t, c.store)
	var checkpoints []evidence.Checkpoint
	for _, n := range []int{1, 1, 5, 16, 31, 2, 70} {
		c.publish(n)
		c.exec(`select nextval('leat.position_seq')`) // leaves a gap, as a rollback would
		checkpoints = append(checkpoints, c.checkpoint())
	}
	rows, err := c.pool.Query(t.Context(), `select position from leat.events where kind = 'message.published' order by 1`)
	require.NoError(t, err)
	positions, err := pgx.CollectRows(rows, pgx.RowTo[domain.Position])
	require.NoError(t, err)
	for i, position := range positions {
		older := checkpoints[i%len(checkpoints)]
		verified, err := c.prove(older.Size, position).Verify(trusted, &older)
		require.NoError(t, err, position)
		require.Len(t, verified.Events, 1)
		require.Contains(t, string(verified.Events[0].Payload), "amount")
	}
	verified, err := c.prove(0, positions...).Verify(trusted, nil)
	require.NoError(t, err)
	require.Len(t, verified.Events, len(positions))

	forked := checkpoints[3]
	forked.Root[0]++
	_, err = c.prove(forked.Size, 1).Verify(trusted, &forked)
	require.ErrorContains(t, err, "have changed")
}

func TestProofRejectsEveryChange(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	_, trusted := signing(t, c.store)
	c.publish(40)
	c.exec(`select leat_core.append('message.dead_lettered', 1, 'billing', '{7}', '{"detail": "declined"}', 3, now())`)
	field := func(p *evidence.Proof, name string, change func(*evidence.ProofField)) {
		f := p.Events[0].Fields[name]
		change(&f)
		p.Events[0].Fields[name] = f
	}
	for what, change := range map[string]func(p *evidence.Proof){
		"payload": func(p *evidence.Proof) {
			field(p, "payload", func(f *evidence.ProofField) { f.Text = new(`{"amount": 9}`) })
		},
		"two values": func(p *evidence.Proof) { field(p, "payload", func(f *evidence.ProofField) { f.Base64 = []byte("9") }) },
		"longer salt": func(p *evidence.Proof) {
			field(p, "payload", func(f *evidence.ProofField) { f.Salt, f.Text = append(f.Salt, '{'), new((*f.Text)[1:]) })
		},
		"no payload":    func(p *evidence.Proof) { delete(p.Events[0].Fields, "payload") },
		"outer payload": func(p *evidence.Proof) { p.Events[0].Event.Payload = []byte("9") },
		"unknown field": func(p *evidence.Proof) { p.Events[0].Fields["note"] = p.Events[0].Fields["payload"] },
		"channel":       func(p *evidence.Proof) { p.Events[0].Event.Channel = "refunds" },
		"actor":         func(p *evidence.Proof) { p.Events[1].Event.Actor = "nobody" },
		"kind":          func(p *evidence.Proof) { p.Events[1].Event.Kind = "message.acked" },
		"time":          func(p *evidence.Proof) { p.Events[1].Event.At = p.Events[1].Event.At.Add(1000) },
		"due time":      func(p *evidence.Proof) { p.Events[1].Event.DueAt = nil },
		"delivery":      func(p *evidence.Proof) { p.Events[1].Event.Delivery++ },
		"messages":      func(p *evidence.Proof) { p.Events[1].Event.Messages = []domain.MessageID{8} },
		"message":       func(p *evidence.Proof) { p.MessageID = 8 },
		"index":         func(p *evidence.Proof) { p.Events[0].Index++ },
		"path":          func(p *evidence.Proof) { p.Events[0].Path[2][0]++ },
		"repeated":      func(p *evidence.Proof) { p.Events = append(p.Events, p.Events[1]) },
		"no events":     func(p *evidence.Proof) { p.Events = nil },
		"checkpoint":    func(p *evidence.Proof) { p.Checkpoint = strings.Replace(p.Checkpoint, "leat.test/", "leat.best/", 1) },
	} {
		proof := c.prove(0, 7, 41)
		_, err := proof.Verify(trusted, nil)
		require.NoError(t, err)
		change(proof)
		_, err = proof.Verify(trusted, nil)
		require.Error(t, err, what)
	}
	_, other := signing(t, eventstore.New(c.pool))
	_, err := c.prove(0, 7).Verify(other, nil)
	require.ErrorIs(t, err, evidence.ErrUnknownKey)
}

// Repeated erasures keep the hash chain and proofs valid, and destroy the salts that could confirm a guess of the
// erased values.
func TestRedaction(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	_, trusted := signing(t, c.store)
	c.publish(40)
	c.exec(`insert into leat.events (kind, channel_id, message_ids, origin_ids, data)
		values ('message.copied', 2, '{101,102,103}', '{7,8,9}', '{"keys": ["a", "b", "c"]}')`)
	older := c.checkpoint()
	before := c.prove(0, 7).Events[0].Fields

	first := c.erase(7, `{"events": [7], "op": "routingKey", "value": ""}, {"events": [7], "op": "data", "path": ["dedupId"]},
		{"events": [41], "op": "keys", "indexes": [0]}`, 41)
	between := c.prove(0, 7, 8, 9, 41, first).Events[3].Fields
	require.JSONEq(t, `{"keys": ["", "b", "c"]}`, *between["data"].Text)
	second := c.erase(9, `{"events": [41], "op": "keys", "indexes": [2]}`, 41)
	require.ErrorContains(t, c.redact(8, `payload = 'forged'`), "can only remove")
	page := c.verify(nil)
	require.Empty(t, page.Faults)
	require.Equal(t, []any{int64(3), []domain.Position{first, second}}, []any{page.Erased, page.Erasures})
	verified, err := c.prove(older.Size, 7, 8, 41, first, 9, second).Verify(trusted, &older)
	require.NoError(t, err)
	require.Equal(t, []string{"payload", "routingKey", "headers", "data"}, verified.Events[0].Erased)
	require.JSONEq(t, `{"keys": ["", "b", ""]}`, string(verified.Events[3].Data))
	require.Empty(t, verified.Events[1].Erased)
	require.Equal(t, new(2), verified.ErasuresSince)

	var dump string
	require.NoError(t, c.pool.QueryRow(t.Context(),
		`select (select string_agg(s::text, '') from leat.tree_segments s) || (select string_agg(e::text, '') from leat.events e)`).Scan(&dump))
	require.NotContains(t, dump, fmt.Sprintf("%x", between["data"].Salt))
	require.NotContains(t, dump, fmt.Sprintf("%x", sha256.Sum256([]byte(*before["payload"].Text))))

	// The erasure destroyed the salts, so even putting the original values back fails verification.
	for _, change := range [][3]string{
		{"7", `payload = '{"amount": 7}'`, `payload = null`},
		{"7", `routing_key = 'key'`, `routing_key = ''`},
		{"7", `headers = '{"a": 1}'`, fmt.Sprintf(`headers = '{"leat-erased": %d}'`, first)},
		{"7", `data = data || '{"dedupId": "d"}'`, `data = data - 'dedupId'`},
		{"41", `data = '{"keys": ["", "b", "c"]}'`, `data = '{"keys": ["", "b", ""]}'`},
	} {
		c.tamper(`update leat.events set ` + change[1] + ` where position = ` + change[0])
		require.NotEmpty(t, c.verify(nil).Faults, change[1])
		c.tamper(`update leat.events set ` + change[2] + ` where position = ` + change[0])
	}
	require.Empty(t, c.verify(nil).Faults)

	c.tamper(`update leat.events set routing_key = 'forged' where position = 20`)
	c.erase(20, `{"events": [20], "op": "routingKey", "value": ""}`)
	require.NotEmpty(t, c.verify(nil).Faults, "an erasure does not hide an earlier change")
}

// The Merkle tree begins after the events that earlier releases sealed. Those keep their unsalted digests, and their
// limits on what can be erased.
func TestTreeAfterUnsaltedSeals(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	_, trusted := signing(t, c.store)
	c.publish(5)
	old := c.sealUnsalted()
	c.publish(5)
	_, err := c.prove(0, 8).Verify(trusted, nil)
	require.NoError(t, err)
	found := c.verify(&old.Digest)
	require.Empty(t, found.Faults)
	require.True(t, found.Met)
	_, err = c.store.Prove(t.Context(), eventstore.ProofRequest{MessageID: 2, Events: []domain.Position{2}})
	require.ErrorContains(t, err, "earlier release")
	require.ErrorContains(t, c.redact(2, `routing_key = ''`), "only its payload and headers")
}

// Verification covers the stored tree, and a broker signs no tree that contradicts its last checkpoint.
func TestTamperingWithTheTree(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	signing(t, c.store)
	for range 3 {
		c.publish(40)
		c.checkpoint()
	}
	for _, column := range []string{"hashes", "salts", "root", "members"} {
		flip := fmt.Sprintf(`update leat.tree_segments set %[1]s = set_byte(%[1]s, length(%[1]s) - 1, get_byte(%[1]s, length(%[1]s) - 1) # 1)
			where first_leaf = 40`, column)
		c.tamper(flip)
		require.NotEmpty(t, c.verify(nil).Faults, column)
		c.tamper(flip)
	}
	for hash := range 4 { // corrupt each stored hash: two 16-leaf subtrees, their parent, and the remaining leaves
		flip := fmt.Sprintf(`update leat.tree_segments set hashes = set_byte(hashes, %[1]d, get_byte(hashes, %[1]d) # 1) where first_leaf = 0`, 33*hash+20)
		c.tamper(flip)
		require.NotEmpty(t, c.verify(nil).Faults, hash)
		c.tamper(flip)
	}
	require.Empty(t, c.verify(nil).Faults)

	c.tamper(`with gone as (delete from leat.tree_segments) delete from leat.events where kind = 'log.sealed'`)
	c.tamper(`update leat.events set payload = 'forged' where position = 7`)
	require.ErrorContains(t, c.store.SealAll(t.Context(), 0), "does not continue the last checkpoint")
}

func TestKeyRotationAndRestore(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	oldKeys, oldTrust := signing(t, c.store)
	require.NoError(t, c.store.NoticeRestore(t.Context(), true))
	c.publish(3)
	first := c.checkpoint()
	newKeys, newTrust := signing(t, c.store)
	require.NoError(t, append(newKeys, oldKeys...).Replace(c.store.KeyFile))
	for _, trusted := range []*evidence.Trusted{oldTrust, newTrust} {
		verified, err := c.prove(0, 1).Verify(trusted, &first)
		require.NoError(t, err)
		require.Equal(t, first, verified.Checkpoint)
	}

	c.exec(`update leat.home set cluster = cluster + 1`)
	require.NoError(t, c.store.NoticeRestore(t.Context(), true))
	restored := c.checkpoint()
	require.NotEqual(t, first.Origin, restored.Origin)
	require.Equal(t, first.Origin, restored.Previous)
	_, err := c.prove(first.Size, 1).Verify(newTrust, &first)
	require.NoError(t, err)
	require.Empty(t, c.verify(nil).Faults)
}
