package eventstore_test

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	formats "github.com/transparency-dev/formats/log"
	"github.com/transparency-dev/merkle/proof"
	"github.com/transparency-dev/merkle/rfc6962"
	"golang.org/x/mod/sumdb/note"

	"leat/eventstore/domain"
	"leat/eventstore/evidence"
)

// leafOf computes an event's Merkle leaf as eventstore/evidence/doc.go specifies, independently of Leat's
// implementation.
func leafOf(p *evidence.ProofEvent) []byte {
	e, b := &p.Event, []byte{1}
	number := func(n int64) { b = binary.BigEndian.AppendUint64(b, uint64(n)) }
	count := func(n int) { b = binary.BigEndian.AppendUint32(b, uint32(n)) }
	present := func(is bool) bool {
		b = append(b, map[bool]byte{true: 1}[is])
		return is
	}
	number(int64(e.Position))
	number(e.At.UnixMicro())
	number(int64(e.Delivery))
	for _, text := range []string{e.Kind, e.Channel, e.Actor} {
		count(len(text))
		b = append(b, text...)
	}
	if present(e.Offset != nil) {
		number(int64(*e.Offset))
	}
	if present(e.Priority != nil) {
		number(int64(*e.Priority))
	}
	for _, at := range []*time.Time{e.DueAt, e.ExpiresAt} {
		if present(at != nil) {
			number(at.UnixMicro())
		}
	}
	for _, ids := range [][]domain.MessageID{e.Messages, e.Origins} {
		count(len(ids))
		for _, id := range ids {
			number(int64(id))
		}
	}
	count(len(e.Ranges))
	for _, ends := range e.Ranges {
		number(int64(ends[0]))
		number(int64(ends[1]))
	}
	for _, name := range []string{"payload", "routingKey", "headers", "data", "contentType"} {
		if field, has := p.Fields[name]; present(has) {
			value := field.Base64
			if field.Text != nil {
				value = []byte(*field.Text)
			}
			sum := sha256.Sum256(append(field.Salt, value...))
			b = append(b, sum[:]...)
		}
	}
	return b
}

// The libraries of transparency.dev, which the product does not use, accept checkpoints and proofs.
func TestSecondLibrary(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	keys, _ := signing(t, c.store)
	verifier, err := note.NewVerifier(keys.Public()[0])
	require.NoError(t, err)
	c.publish(100)
	older := c.checkpoint()
	c.exec(`insert into leat.events (kind, channel_id, delivery, stream_offset, due_at, expires_at, priority, routing_key,
			content_type, actor, headers, message_ids, origin_ids, data, payload, message_ranges)
		values ('message.published', 7, 6, 0, now(), now(), 4, '', 'text/plain', 'me', '{"a": "é"}', '{1,2}', '{3,4}', '{"x": 1}', '\x00ff', '{[1,3),[5,9)}')`)
	c.publish(1000)
	ours := c.prove(older.Size, 1, 50, 100, 102, 103, 777, 1102)
	require.Len(t, ours.Events, 7)
	require.Equal(t, [][2]domain.MessageID{{1, 2}, {5, 8}}, ours.Events[3].Event.Ranges)

	checkpoint, _, _, err := formats.ParseCheckpoint([]byte(ours.Checkpoint), older.Origin, verifier)
	require.NoError(t, err)
	hasher := rfc6962.DefaultHasher
	require.NoError(t, proof.VerifyConsistency(hasher, uint64(older.Size), checkpoint.Size, ours.Consistency, older.Root[:], checkpoint.Hash))
	for i := range ours.Events {
		e := &ours.Events[i]
		require.NoError(t, proof.VerifyInclusion(hasher, uint64(e.Index), checkpoint.Size, hasher.HashLeaf(leafOf(e)), e.Path, checkpoint.Hash))
		e.Event.Actor += "x"
		require.Error(t, proof.VerifyInclusion(hasher, uint64(e.Index), checkpoint.Size, hasher.HashLeaf(leafOf(e)), e.Path, checkpoint.Hash))
	}
}

// Checkpoints verify under either name of a signing key: the log's name (the checkpoint origin), or the name in the key
// file. This holds for every key, and after a restore.
func TestSignedUnderTheOrigin(t *testing.T) {
	t.Parallel()
	c := newChain(t)
	oldKeys, _ := signing(t, c.store)
	require.NoError(t, c.store.NoticeRestore(t.Context(), true))
	newKeys, _ := signing(t, c.store)
	keys := slices.Concat(newKeys, oldKeys)
	require.NoError(t, keys.Replace(c.store.KeyFile))
	c.publish(3)
	for range 2 {
		origin := c.checkpoint().Origin
		signed, err := c.store.Checkpoint(t.Context(), 0)
		require.NoError(t, err)
		require.Len(t, signed.Keys, 4)
		require.Equal(t, keys.Public(), signed.Keys[:2])
		for i, key := range signed.Keys {
			verifier, err := note.NewVerifier(key)
			require.NoError(t, err)
			require.Equal(t, i >= 2, verifier.Name() == origin, key)
			_, _, _, err = formats.ParseCheckpoint([]byte(signed.Text), origin, verifier)
			require.NoError(t, err)
		}
		c.exec(`update leat.home set cluster = cluster + 1`)
		require.NoError(t, c.store.NoticeRestore(t.Context(), true))
	}
	require.Equal(t, keys, keys.WithOrigin("a+b c"), "no key can have that name")
}
