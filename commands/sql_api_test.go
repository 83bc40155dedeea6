package commands_test

import (
	"encoding/json"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
)

// Drivers send payloads in different ways. Each way stores the same bytes, or is refused.
func TestPayloadsFromSQL(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", commands.Standard, commands.PolicyPatch{})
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
	b.declare("q", commands.Standard, commands.PolicyPatch{})
	_, err := b.pool.Exec(ctx, `select leat.publish_batch('q', array['a', '\x'])`)
	var refused *eventstore.Error
	require.ErrorAs(t, eventstore.FromPg(err), &refused)
	require.Equal(t, eventstore.InvalidField, refused.Code)
	require.Equal(t, "payload", refused.Field)
	require.Equal(t, 1, refused.Index)
}
