package commands_test

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// Drivers send payloads in different ways. Each way stores the same bytes, or is refused.
func TestPayloadsFromSQL(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	pooled, err := b.pool.Acquire(ctx)
	require.NoError(t, err)
	defer pooled.Release()
	conn := pooled.Conn()

	const one, batch = `select leat.publish('q', $1)`, `select leat.publish_batch('q', $1)`
	text := `{"path": "C:\\temp", "note":"say \"hi\"", "name":"Zoë", "n":1, "n":2} `
	byPgx := func(sql string, args ...any) func() error {
		return func() error {
			_, err := conn.Exec(ctx, sql, args...)
			return err
		}
	}
	// The Node driver sends no types, text as text, and buffers in binary format.
	untyped := func(sql string, format int16, value string) func() error {
		return func() error {
			return conn.PgConn().ExecParams(ctx, sql, [][]byte{[]byte(value)}, nil, []int16{format}, nil).Read().Err
		}
	}
	// psql sends everything in the text of the statement.
	literal := func(sql string) func() error {
		return func() error { return conn.PgConn().Exec(ctx, sql).Close() }
	}
	binary := "\xff\x00\\"
	for name, c := range map[string]struct {
		send    func() error
		stored  string
		refused string
	}{
		"pgx: string":                         {send: byPgx(one, text), stored: text},
		"pgx: bytes":                          {send: byPgx(one, []byte(text)), stored: text},
		"pgx: raw JSON":                       {send: byPgx(one, json.RawMessage(text)), stored: text},
		"pgx: bytes that are no text":         {send: byPgx(one, []byte(binary)), refused: "invalid byte sequence"},
		"pgx: bytes, cast":                    {send: byPgx(`select leat.publish('q', $1::bytea)`, []byte(binary)), stored: binary},
		"pgx: strings":                        {send: byPgx(batch, []string{text}), stored: text},
		"pgx: list of bytes":                  {send: byPgx(batch, [][]byte{[]byte(text)}), stored: text},
		"pgx, exec: string":                   {send: byPgx(one, pgx.QueryExecModeExec, text), stored: text},
		"pgx, exec: bytes":                    {send: byPgx(one, pgx.QueryExecModeExec, []byte(binary)), refused: "cast it, as in $1::bytea"},
		"pgx, simple protocol: string":        {send: byPgx(one, pgx.QueryExecModeSimpleProtocol, text), stored: text},
		"pgx, simple protocol: bytes":         {send: byPgx(one, pgx.QueryExecModeSimpleProtocol, []byte(text)), refused: "cast it, as in $1::bytea"},
		"pgx, simple protocol: bytes, cast":   {send: byPgx(`select leat.publish('q', $1::bytea)`, pgx.QueryExecModeSimpleProtocol, []byte(binary)), stored: binary},
		"pgx, simple protocol: list of bytes": {send: byPgx(batch, pgx.QueryExecModeSimpleProtocol, [][]byte{[]byte(text)}), refused: "cast it, as in $1::bytea"},
		"Node: string":                        {send: untyped(one, pgx.TextFormatCode, text), stored: text},
		"Node: buffer":                        {send: untyped(one, pgx.BinaryFormatCode, text), stored: text},
		"Node: buffer that is no text":        {send: untyped(one, pgx.BinaryFormatCode, binary), refused: "invalid byte sequence"},
		"Node: array of strings":              {send: untyped(batch, pgx.TextFormatCode, `{"{\"path\":\"C:\\\\temp\"}"}`), stored: `{"path":"C:\\temp"}`},
		"Node: array of buffers":              {send: untyped(batch, pgx.TextFormatCode, `{"\\x7b7d"}`), refused: "cast it, as in $1::bytea"},
		"psql: literal":                       {send: literal(`select leat.publish('q', '` + text + `')`), stored: text},
		"psql: json":                          {send: literal(`select leat.publish('q', '` + text + `'::json)`), stored: text},
		"psql: jsonb":                         {send: literal(`select leat.publish('q', '` + text + `'::jsonb)`), refused: "must not be jsonb"},
		"psql: varchar":                       {send: literal(`select leat.publish('q', '` + text + `'::varchar)`), stored: text},
		"psql: bytea":                         {send: literal(`select leat.publish('q', '\x7b7d'::bytea)`), stored: `{}`},
		"psql: bytea without a cast":          {send: literal(`select leat.publish('q', '\x7b7d')`), refused: "cast it, as in $1::bytea"},
		"psql: number":                        {send: literal(`select leat.publish('q', 4711)`), refused: "not integer"},
		"psql: literal of an array":           {send: literal(`select leat.publish_batch('q', '{a}')`), stored: "a"},
		"psql: array of json":                 {send: literal(`select leat.publish_batch('q', array['` + text + `'::json])`), stored: text},
		"psql: nothing":                       {send: literal(`select leat.publish('q', null)`), refused: "payload"},
	} {
		err := c.send()
		got := b.poll(commands.PollRequest{Queue: "q"})
		if c.refused != "" {
			require.ErrorContains(t, err, c.refused, name)
			require.Empty(t, got, name)
			continue
		}
		require.NoError(t, err, name)
		require.Len(t, got, 1, name)
		require.Equal(t, c.stored, string(got[0].Payload), name)
	}
}

// The error has the index of the refused payload, as for every other field.
func TestPayloadRefusedFromSQL(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	_, err := b.pool.Exec(ctx, `select leat.publish_batch('q', array['a', '\x'])`)
	var refused *domain.Error
	require.ErrorAs(t, eventstore.FromPg(err), &refused)
	require.Equal(t, domain.InvalidField, refused.Code)
	require.Equal(t, "payload", refused.Field)
	require.Equal(t, 1, refused.Index)
}

// From SQL, receipts may come in any order, twice, or from several deliveries, or there may
// be none.
func TestAckFromSQL(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	exec(t, pool, `select leat.publish_batch('q', array['1', '2', '3', '4', '5']::bytea[])`)
	first := texts(t, pool, `select receipt from leat.poll('q', 2)`)
	second := texts(t, pool, `select receipt from leat.poll('q', 3)`)

	require.Empty(t, texts(t, pool, `select result from leat.ack('q', '{}')`))
	given := []string{second[1], first[0], "1:1", second[0], second[1], first[1]}
	require.Equal(t, given, texts(t, pool, `select receipt from leat.ack('q', $1, partial => true)`, given))
	require.Equal(t, []string{"acked"}, texts(t, pool, `select distinct result from leat.ack('q', $1, partial => true)`, append(first, second[:2]...)))
	require.Equal(t, []string{"in_flight:1"}, texts(t, pool, `select state || ':' || count(*) from leat.queue_messages group by state`))
	require.Equal(t, []string{"4"}, texts(t, pool, `
		select count(distinct i.id)::text from leat.events e, unnest(e.message_ids) i (id) where e.kind = 'message.acked'`))
	require.Empty(t, texts(t, pool, `select v.message_id::text from leat_core.verify_views() v`))
}

// The work beside an ack must not commit unless that very ack has settled its messages.
func TestAckFromSQLIsAllOrNothing(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	for _, mode := range []string{"standard", "fifo"} {
		exec(t, pool, `select leat_core.declare_channel($1, 'queue', $1, '{}', 'test')`, mode)
		exec(t, pool, `select leat.publish($1, 'x', 'k' || n) from generate_series(1, 4) n`, mode)
		got := texts(t, pool, `select receipt from leat.poll($1, 3, '1 hour')`, mode)
		sound, acked, released := got[0], got[1], got[2]
		late := texts(t, pool, `select receipt from leat.poll($1, 1, '1 microsecond')`, mode)[0]
		exec(t, pool, `select leat.ack($1, array[$2]), leat.release($1, array[$3])`, mode, acked, released)

		for receipt, want := range map[string]string{
			late:     "its lease has ended. (SQLSTATE LE011)",
			acked:    "its message was already acked. (SQLSTATE LE012)",
			released: "its message was already released. (SQLSTATE LE012)",
			"1:1":    "no delivery of this queue has it. (SQLSTATE LE013)",
		} {
			for _, receipts := range [][]string{{receipt}, {sound, receipt}} {
				_, err := pool.Exec(ctx, `select leat.ack($1, $2)`, mode, receipts)
				require.ErrorContains(t, err, "Receipt "+receipt+" cannot be acked: "+want)
			}
		}
		require.Equal(t, []string{"acked", "acked"}, texts(t, pool, `select result from leat.ack($1, array[$2, $2])`, mode, sound))
	}
}

func TestG3StaleReceiptChangesNothing(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	exec(t, pool, `select leat.publish('q', 'x')`)
	receipt := texts(t, pool, `select receipt from leat.poll('q', 1, '1 microsecond')`)[0]
	require.Equal(t, []string{"lease_expired"}, texts(t, pool, `select result from leat.ack('q', array[$1], partial => true)`, receipt))
	eventually(t, pool, "1", `select attempts::text from leat.queue_messages where state = 'delayed' or state = 'ready'`)
	require.Equal(t, []string{"lease_expired"}, texts(t, pool, `select result from leat.nack('q', array[$1])`, receipt))
	require.Equal(t, []string{"unknown"}, texts(t, pool, `select result from leat.ack('q', array['1:1'], partial => true)`))
}

func TestG3SettlingTwice(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	exec(t, pool, `select leat_core.declare_channel('other', 'queue', 'standard', '{}', 'test')`)
	exec(t, pool, `select leat.publish('q', 'x')`)
	receipt := texts(t, pool, `select receipt from leat.poll('q')`)[0]
	require.Equal(t, []string{"wrong_queue"}, texts(t, pool, `select result from leat.ack('other', array[$1], partial => true)`, receipt))
	for range 2 {
		require.Equal(t, []string{"acked"}, texts(t, pool, `select result from leat.ack('q', array[$1], partial => true)`, receipt))
	}
	require.Equal(t, []string{"1"}, texts(t, pool, `select count(*)::text from leat.events where kind = 'message.acked' and channel_id = (leat_core.live_channel('q')).id`))
}

// While the head of a FIFO key is in flight, no other message of the key is delivered.
func TestInvisibleHeadBlocksItsKey(t *testing.T) {
	t.Parallel()
	periodic(t)
	pool := dbtest.Borrow(t)
	exec(t, pool, `select leat_core.declare_channel('f', 'queue', 'fifo', '{"base_delay": "0 s", "max_delay": "0 s"}', 'test')`)
	exec(t, pool, `select leat.publish('f', convert_to(n::text, 'UTF8'), 'k') from generate_series(1, 3) n`)
	receipts := texts(t, pool, `select receipt from leat.poll('f', 10)`)
	require.Len(t, receipts, 3)
	exec(t, pool, `select leat.extend('f', array[$1], '1 hour')`, receipts[0])
	exec(t, pool, `select leat.extend('f', $1, '1 microsecond')`, receipts[1:])
	eventually(t, pool, "2", `select count(*)::text from leat.queue_messages where state = 'ready'`)
	exec(t, pool, `select leat.publish('f', '4', 'k')`)
	require.Empty(t, texts(t, pool, `select receipt from leat.poll('f')`))
	exec(t, pool, `select leat.ack('f', array[$1])`, receipts[0])
	require.Equal(t, []string{"2", "3", "4"}, texts(t, pool, `select convert_from(payload, 'UTF8') from leat.poll('f', 10)`))
}

// G4: an uncommitted publish to a FIFO key hides none of the key's committed messages. If the key is drained meanwhile,
// the new message is still delivered after its commit.
func TestG4OpenPublishHidesNothing(t *testing.T) {
	t.Parallel()
	ctx := context.Background()
	pool := dbtest.Borrow(t)
	exec(t, pool, `select leat_core.declare_channel('f', 'queue', 'fifo', '{}', 'test')`)
	exec(t, pool, `select leat.publish('f', '1', 'k')`)
	open, err := pool.Begin(ctx)
	require.NoError(t, err)
	_, err = open.Exec(ctx, `select leat.publish('f', '2', 'k')`)
	require.NoError(t, err)
	exec(t, pool, `select leat.ack('f', array(select receipt from leat.poll('f')))`)
	require.Empty(t, texts(t, pool, `select receipt from leat.poll('f')`))
	require.NoError(t, open.Commit(ctx))
	require.Equal(t, []string{"2"}, texts(t, pool, `select convert_from(payload, 'UTF8') from leat.poll('f')`))
}

// Of two publishes with one dedupId, both get the id of the stored message. Other
// content is refused.
func TestDuplicateFromSQLGetsStoredID(t *testing.T) {
	t.Parallel()
	periodic(t)
	pool := dbtest.Borrow(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	first := texts(t, pool, `select leat.publish('q', 'x', dedup_id => 'd')::text`)
	require.Equal(t, first, texts(t, pool, `select leat.publish('q', 'x', dedup_id => 'd')::text`))
	_, err := pool.Exec(context.Background(), `select leat.publish_batch('q', array['y'::bytea, 'z'], dedup_ids => array['d', null])`)
	require.ErrorContains(t, err, "other content")
	require.Equal(t, []string{"1"}, texts(t, pool, `select count(*)::text from leat.queue_messages`))
}

// A nack with a delay, at the last attempt, dead-letters the message at once.
func TestLastAttemptDeadLettersFromSQL(t *testing.T) {
	t.Parallel()
	periodic(t)
	pool := dbtest.Borrow(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{"max_deliveries": 1}', 'test')`)
	exec(t, pool, `select leat.publish('q', 'x')`)
	exec(t, pool, `select leat.nack('q', array(select receipt from leat.poll('q')), delay => '1 hour')`)
	require.Equal(t, []string{"retries_exhausted"}, texts(t, pool, `select reason from leat.dead_letters`))
}

func TestG1LogIsAppendOnly(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	for _, sql := range []string{`update leat.events set actor = 'x'`, `delete from leat.events`, `truncate leat.events`} {
		_, err := pool.Exec(context.Background(), sql)
		require.ErrorContains(t, err, "append-only", sql)
	}

	// A message's payload may be removed, but only if an erasure event lists it. Nothing else may change.
	exec(t, pool, `select leat.publish('q', 'secret', n::text) from generate_series(1, 3) n`)
	ids := texts(t, pool, `select position::text from leat.events where kind = 'message.published' order by position`)
	exec(t, pool, `select leat_core.append('message.erased', 1, 'test', array[$1::text::bigint, $2::text::bigint])`, ids[0], ids[1])
	event := texts(t, pool, `select max(position)::text from leat.events`)[0]
	const gone = `payload = null, headers = jsonb_build_object('leat-erased', `
	exec(t, pool, `update leat.events set `+gone+event+`) where position = `+ids[0])
	for _, sql := range []string{
		`set payload = null where position = ` + ids[1],
		`set payload = 'other' where position = ` + ids[1],
		`set ` + gone + event + `), actor = 'x' where position = ` + ids[1],
		`set ` + gone + event + `, 'a', 1) where position = ` + ids[1],
		`set ` + gone + event + `) where position = ` + ids[2], // the erasure event does not list this message
		`set ` + gone + ids[0] + `) where position = ` + ids[1],
		`set payload = 'secret', headers = null where position = ` + ids[0],
		`set headers = null where position = ` + ids[0],
	} {
		_, err := pool.Exec(context.Background(), `update leat.events `+sql)
		require.ErrorContains(t, err, "append-only", sql)
	}
}

// If no broker runs, publishers make partitions of the log. They need only the right to
// publish.
func TestPublishMakesPartitions(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test')`)
	const end = `select max(high)::text from leat.partitions`
	before := texts(t, pool, end)
	exec(t, pool, `select setval('leat.position_seq', $1::bigint * 65536 - 5)`, 100)
	exec(t, pool, `set role leat_publisher; select leat.publish('q', 'x') from generate_series(1, 10); reset role`)
	require.NotEqual(t, before, texts(t, pool, end))
	require.Equal(t, []string{"10"}, texts(t, pool, `select count(*)::text from leat.events where kind = 'message.published'`))
}
