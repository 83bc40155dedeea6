package commands_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

// columnClass says what a column of leat.channels means for a shared statement.
type columnClass int

const (
	irrelevant columnClass = iota // it does not change the result of anything that the statement handles
	applied                       // the statement obeys it
	handedOver                    // the predicate leaves such a channel to the function for one channel
)

type channelColumn struct {
	name           string
	sample         string // a value that a new standard queue does not have, as JSON
	writes, claims columnClass
}

func (c channelColumn) patch() string { return fmt.Sprintf(`{%q: %s}`, c.name, c.sample) }

// channelColumns also gives the property tests in shared_model_test.go their settings.
var channelColumns = []channelColumn{
	{"mode", `"fifo"`, handedOver, handedOver},
	{"deleted_at", `"2020-01-01"`, handedOver, handedOver},
	{"linked", `true`, handedOver, irrelevant},
	{"erased_until", `"infinity"`, handedOver, irrelevant},
	{"paused", `"maintenance"`, applied, handedOver},
	{"key_concurrency", `1`, applied, handedOver},
	{"priority_ageing", `"00:00:00.000001"`, irrelevant, handedOver},

	{"id", `7`, applied, applied},
	{"lease", `"04:00:00"`, applied, applied},
	{"processing_timeout", `"02:00:00"`, applied, applied},
	{"max_priority", `20`, applied, applied},
	{"limit_messages", `6`, applied, applied},
	{"limit_bytes", `40`, applied, applied},
	{"producers", `["ann"]`, applied, irrelevant},
	{"message_ttl", `"07:00:00"`, applied, irrelevant},
	{"amqp", `{}`, applied, irrelevant}, // with a limit of 0, or a short TTL
	{"dedup_window", `"05:00:00"`, applied, irrelevant},
	{"versioned", `true`, applied, irrelevant},

	{"kind", `"exchange"`, irrelevant, irrelevant},       // follows from the mode
	{"overflow", `"dropOldest"`, irrelevant, irrelevant}, // a write that reaches the limit is handed over
	{"publish_rate", `1000`, irrelevant, irrelevant},     // the broker enforces both rates
	{"delivery_rate", `1000`, irrelevant, irrelevant},
	{"name", `"other"`, irrelevant, irrelevant},
	{"declared_at", `"2020-01-01"`, irrelevant, irrelevant},
	{"epoch", `7`, irrelevant, irrelevant},
	{"plain", `false`, irrelevant, irrelevant},
	{"durable_stream", `{}`, irrelevant, irrelevant},
	{"audited", `true`, irrelevant, irrelevant},
	{"delete_after", `"09:00:00"`, irrelevant, irrelevant},
	{"expected_alerts", `["LeatDeadLetters"]`, irrelevant, irrelevant},
	{"expected_wait", `"01:00:00"`, irrelevant, irrelevant},
	{"max_deliveries", `2`, irrelevant, irrelevant},
	{"retry_strategy", `"fixed"`, irrelevant, irrelevant},
	{"base_delay", `"00:00:02"`, irrelevant, irrelevant},
	{"max_delay", `"01:00:00"`, irrelevant, irrelevant},
	{"jitter", `0`, irrelevant, irrelevant},
	{"non_retryable", `["Bad"]`, irrelevant, irrelevant},
	{"dead_letter_expired", `true`, irrelevant, irrelevant},
	{"dead_letter_to", `1`, irrelevant, irrelevant},
	{"dead_letter_key", `"dead"`, irrelevant, irrelevant},
	{"dead_letter_keep", `false`, irrelevant, irrelevant},
	{"dead_letter_retention", `"01:00:00"`, irrelevant, irrelevant},
	{"circuit", `false`, irrelevant, irrelevant},
	{"circuit_cool_down", `"01:00:00"`, irrelevant, irrelevant},
	{"circuit_threshold", `3`, irrelevant, irrelevant},
	{"circuit_skip_expired", `true`, irrelevant, irrelevant},
	{"retention_age", `"01:00:00"`, irrelevant, irrelevant},
	{"retention_bytes", `10`, irrelevant, irrelevant},
	{"retention_messages", `1`, irrelevant, irrelevant},
}

func TestChannelColumnsAreClassified(t *testing.T) {
	t.Parallel()
	pool := dbtest.Borrow(t)
	shares := func(patch string) (writes, claims bool) {
		require.NoError(t, pool.QueryRow(ctx, `select leat_core.shares_writes(c), leat_core.shares_claims(c)
			from jsonb_populate_record(leat_core.new_channel('q', 'queue', 'standard'), $1) c`, patch).Scan(&writes, &claims), patch)
		return writes, claims
	}
	var classified []string
	for _, column := range channelColumns {
		classified = append(classified, column.name)
		writes, claims := shares(column.patch())
		assert.Equal(t, column.writes != handedOver, writes, "shared writes with %s", column.patch())
		assert.Equal(t, column.claims != handedOver, claims, "shared claims with %s", column.patch())
	}
	columns := texts(t, pool, `select attname::text from pg_attribute where attrelid = 'leat.channels'::regclass and attnum > 0 and not attisdropped`)
	assert.ElementsMatch(t, columns, classified, "say in channelColumns what a new column means for leat_core.write_shared and leat_core.claim_shared")

	writes, _ := shares(`{"amqp": {}, "message_ttl": "99 ms"}`)
	assert.False(t, writes, "AMQP's extra time for a short TTL")

	for _, mode := range []string{"stream", "direct", "fanout", "topic", "headers"} {
		writes, claims := shares(fmt.Sprintf(`{"mode": %q}`, mode))
		assert.Equal(t, mode == "stream", writes, mode)
		assert.False(t, claims, mode)
	}
}
