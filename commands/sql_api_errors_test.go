package commands_test

import (
	"errors"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/spec"
)

// A caller in psql sees only the text, which says what is wrong with which field. Programs
// get the field and the index separately.
func TestRefusalsInSQL(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	exec(t, b.pool, `select leat.publish('q', '1'::bytea, dedup_id => 'known')`)
	const none = -1
	for call, want := range map[string]struct {
		text  string
		field string
		index int
	}{
		`leat.publish('q', '1'::bytea, headers => '[1]')`:                             {"headers must be a JSON object, not of type array", "headers", 0},
		`leat.publish('q', null::bytea)`:                                              {"payload must not be null", "payload", 0},
		`leat.publish('q', '1'::bytea, priority => 10::smallint)`:                     {"priority must be from 0 to 9", "priority", 0},
		`leat.publish('f', '1'::bytea, priority => 1::smallint)`:                      {"priority must be 0 in a FIFO queue", "priority", 0},
		`leat.publish('q', '1'::bytea, expires_at => now())`:                          {"expiresAt must be in the future and at most 10 years ahead", "expiresAt", 0},
		`leat.publish('q', '2'::bytea, dedup_id => 'known')`:                          {"dedupId was used for a message with other content", "dedupId", 0},
		`leat.publish('nope', '1'::bytea)`:                                            {`There is no channel "nope".`, "", none},
		`leat.publish_batch('q', array['1', '2']::bytea[], headers => '{"{}","[]"}')`: {"message 1: headers must be a JSON object, not of type array", "headers", 1},
		`leat.publish_batch('q', array['1']::bytea[], array['a', 'b'])`:               {"payloads has fewer elements than another array", "payloads", 1},
		`leat.poll('q', max => 0)`:                                                    {"max must be from 1 to 1000", "max", none},
		`leat.publish_batch('q', '[0:1]={1,2}'::bytea[])`:                             {"arrays must have one dimension and begin at index 1", "", -1},
		`leat.publish_batch('q', '{1,2}'::bytea[], priorities => '[0:1]={1,2}')`:      {"arrays must have one dimension and begin at index 1", "", -1},
		`leat.ack('q', '{1:1,x}')`:                                                    {"'x' is not a receipt: give the receipt of a delivery, such as 57:12", "receipts", 1},
		`leat.nack('q', '{1:1}', 'eat')`:                                              {"action must be retry, deadLetter or discard", "action", none},
		`leat.open_circuit('q', 'k')`:                                                 {"Queue 'q' is not FIFO, so it has no circuits.", "queue", none},
		`leat.recover('q', '{1}', target => 'q')`:                                     {"to must be another channel than the queue: leave it out to recover into the queue", "to", none},
		`leat.declare_link('f', 'q', 'all', pattern => 'a')`:                          {"match.pattern does not go with match type all: it is for exact and topic", "match.pattern", none},
		// Values that the API cannot encode are rejected, because one such message would break the listing of all
		// waiting messages.
		`leat.publish('q', '1'::bytea, deliver_at => 'infinity')`:                                                 {"deliverAt must be at most 24 h ago and at most 10 years ahead", "deliverAt", 0},
		`leat.publish('q', '1'::bytea, expires_at => 'infinity')`:                                                 {"expiresAt must be in the future and at most 10 years ahead", "expiresAt", 0},
		`leat.publish('q', '1'::bytea, headers => ('{"a":' || repeat('[', 32) || repeat(']', 32) || '}')::jsonb)`: {"headers must not have more than 32 levels", "headers", 0},
		`leat.recover('q', '{1}', interval '20000 years')`:                                                        {"ttl must be greater than 0 and at most 10 years", "ttl", none},
	} {
		_, err := b.pool.Exec(t.Context(), "select * from "+call)
		pg, ok := errors.AsType[*pgconn.PgError](err)
		require.True(t, ok, "%s: %v", call, err)
		require.Equal(t, want.text, pg.Message, call)
		require.Empty(t, pg.Hint, call)
		e := refusal(t, eventstore.FromPg(err))
		require.Equal(t, want.field, e.Field, call)
		require.Equal(t, want.index, e.Index, call)
	}
}
