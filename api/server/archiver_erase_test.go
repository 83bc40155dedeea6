package server

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/evidence"
	"leat/eventstore/wire"
	"leat/migrations/dbtest"
	"leat/queries"
)

// Erasing an order also erases the messages that it caused. The order and its invoice exist only in the archive, and
// the invoice's mail still waits in a queue.
func TestArchiverErasesEffects(t *testing.T) {
	t.Parallel()
	pool := dbtest.NewYoung(t)
	dbtest.Partitions(t, pool, 1000)
	ctx, dir, logger := t.Context(), t.TempDir(), slog.New(slog.DiscardHandler)
	b := &broker{
		pool: pool, logger: logger, store: eventstore.New(pool), queries: queries.New(pool),
		commands: commands.New(commands.Config{Pool: pool, Logger: logger}),
	}
	b.store.KeyFile = filepath.Join(t.TempDir(), "signing.key")
	key, err := evidence.NewKey("test")
	require.NoError(t, err)
	require.NoError(t, evidence.Keys{key}.Create(b.store.KeyFile))
	require.NoError(t, b.prepareArchive(ctx, Config{Archive: dir, ArchiveInterval: time.Microsecond}))
	require.NoError(t, b.enableArchiveFallback(ctx, dir))
	publish := func(payload, key, dedupID string, causes ...domain.MessageID) (id domain.MessageID) {
		const sql = `select leat.publish('q', to_json($1::text), $2, dedup_id => nullif($3, ''), caused_by => $4)`
		require.NoError(t, pool.QueryRow(ctx, sql, payload, key, dedupID, causes).Scan(&id))
		return id
	}
	execute(t, pool, `select leat_core.declare_channel('q', 'queue', 'fifo', '{}', 'test')`)
	order := publish("Ada's order", "Ada", "")
	invoice := publish("Ada's invoice", "", "Ada's id", order)
	publish("Bob's order", "Bob", "")
	execute(t, pool, `select leat.ack('q', array(select receipt from leat.poll('q', 10))); delete from leat.dedup`)
	execute(t, pool, `select setval('leat.position_seq', 1500); select leat_core.make_partitions(1000)`)
	mail := publish("Ada's mail", "", "", invoice)
	require.NoError(t, b.archiver.follower.Run(ctx))
	dropped, err := (&eventstore.Retention{Store: b.store, Age: 1}).Drop(ctx)
	require.NoError(t, err)
	require.Positive(t, dropped)

	plan, _, err := b.queries.PlanErasure(ctx, archive.Selection{RoutingKey: new("Ada"), WithEffects: true})
	require.NoError(t, err)
	var planned []domain.MessageID
	for _, m := range plan.Messages {
		planned = append(planned, m.MessageID)
	}
	require.Equal(t, []domain.MessageID{order, invoice, mail}, planned)

	_, err = b.commands.Erase(ctx, commands.EraseRequest{RoutingKey: new("Ada"), WithEffects: true, FindEffects: b.queries.Effects})
	require.NoError(t, err)
	require.NoError(t, b.archiver.follower.Run(ctx))
	var text string
	require.NoError(t, archive.Search(t.Context(), dir, archive.Filter{}, func(_ *wire.Event, line []byte) (bool, error) {
		text += string(line)
		return true, nil
	}))
	require.NotContains(t, text, "Ada")
	require.Contains(t, text, "Bob")
	m, err := b.queries.Message(ctx, mail)
	require.NoError(t, err)
	require.Empty(t, m.Payload)
	_, err = archive.Verify(ctx, archive.VerifyConfig{Dir: dir})
	require.NoError(t, err)

	// A proof can still show which messages caused the erased invoice, although the log hashed those causes together
	// with the dedup id, which is now erased.
	m, err = b.queries.Message(ctx, invoice)
	require.NoError(t, err)
	require.Empty(t, m.Payload)
	var erasure domain.Position
	require.NoError(t, pool.QueryRow(ctx, `select position from leat.events where kind = 'message.erased' and $1 = any (message_ids)`, invoice).Scan(&erasure))
	proof, err := b.store.Prove(ctx, eventstore.ProofRequest{MessageID: invoice, Events: []domain.Position{domain.Position(invoice), erasure}})
	require.NoError(t, err)
	var data []string
	for _, e := range proof.Events {
		if shown := e.Fields["data"].Text; e.Event.Kind == string(eventstore.MessagePublished) && shown != nil {
			data = append(data, *shown)
		}
	}
	require.Equal(t, []string{`{"causedBy": [` + order.String() + `], "dedupScopes": ["` + order.String() + `"]}`}, data)

	// No file's index contains the key any more, so a search for it opens no file.
	files, err := filepath.Glob(filepath.Join(dir, "*.zst"))
	require.NoError(t, err)
	for _, name := range files {
		require.NoError(t, os.Remove(name))
	}
	reader, err := archive.NewReader(ctx, dir)
	require.NoError(t, err)
	for key, indexed := range map[string]bool{"Ada": false, "Bob": true} {
		_, err := queries.OfArchive(reader).Find(ctx, queries.FindFilter{RoutingKey: &key}, nil)
		require.Equal(t, indexed, err != nil, key)
	}
}
