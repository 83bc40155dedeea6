package commands_test

import (
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
)

// This file makes the same request both ways: as a shared statement, and as one call for each channel. Either way returns rows of
// JSON. An empty text stands for null.

type groupMessage struct {
	request                                            int
	key, payload, actor, headers, contentType, dedupID string
	expected, unchanged, basis                         string
	cause                                              int64
}

// writeGroup is one channel's part of a batch.
type writeGroup struct {
	channel                      int
	messages                     []groupMessage
	oversized, separately        bool
	claimedUpTo, consumer, lease string
}

func nullable(text string) *string {
	if text == "" {
		return nil
	}
	return &text
}

func columnOf[R, V any](rows []R, value func(R) V) (column []V) {
	for _, r := range rows {
		column = append(column, value(r))
	}
	return column
}

const messageParameters = `timeout_ms => 10, latest_cause => @cause, requests => @requests, routing_keys => @keys, payloads => @payloads,
	actors => @actors, headers => @headers::text[]::jsonb[], content_types => @types, dedup_ids => @dedup, extras => @extras::text[]::jsonb[],
	expected => @expected::text[]::bigint[], unchanged => @unchanged::text[]::jsonb[], bases => @bases`

// messageArgs returns the arguments for messageParameters. As with a broker, an array that no message uses is null.
func messageArgs(messages []groupMessage) pgx.NamedArgs {
	optional := func(value func(groupMessage) string) []*string {
		column := columnOf(messages, value)
		if slices.Max(column) == "" {
			return nil
		}
		return columnOf(column, nullable)
	}
	return pgx.NamedArgs{
		"cause":    slices.Max(columnOf(messages, func(m groupMessage) int64 { return m.cause })),
		"requests": columnOf(messages, func(m groupMessage) int { return m.request }),
		"keys":     columnOf(messages, func(m groupMessage) string { return m.key }),
		"payloads": columnOf(messages, func(m groupMessage) []byte { return []byte(m.payload) }),
		"actors":   optional(func(m groupMessage) string { return m.actor }),
		"headers":  optional(func(m groupMessage) string { return m.headers }),
		"types":    optional(func(m groupMessage) string { return m.contentType }),
		"dedup":    optional(func(m groupMessage) string { return m.dedupID }),
		"extras": optional(func(m groupMessage) string {
			if m.cause == 0 {
				return ""
			}
			return fmt.Sprintf(`{"causedBy": [%d]}`, m.cause)
		}),

		"expected":  optional(func(m groupMessage) string { return m.expected }),
		"unchanged": optional(func(m groupMessage) string { return m.unchanged }),
		"bases":     optional(func(m groupMessage) string { return m.basis }),
	}
}

// selectWritten leaves out the differences that no caller sees: the hint to read the channel again, arrays that hold only their
// default, and the list of destinations if that is just the channel itself.
const selectWritten = `select (to_jsonb(w) - array['stale',
	case when array_remove(w.headers, null) <> '{}' then '' else 'headers' end,
	case when 'stored' <> any (w.statuses) then '' else 'statuses' end]
	- case when w.names is null and w.dead is null then array['msg_indexes', 'channels'] else '{}' end)::text from `

func separateWrites(groups []writeGroup) *pgx.Batch {
	calls := &pgx.Batch{}
	for _, g := range groups {
		args := messageArgs(g.messages)
		args["channel"] = g.channel
		args["oversized"] = g.oversized
		args["separately"] = g.separately
		args["upto"] = nullable(g.claimedUpTo)
		args["consumer"] = nullable(g.consumer)
		args["lease"] = nullable(g.lease)
		calls.Queue(selectWritten+`leat_core.write_messages(@channel, false, oversized => @oversized, separately => @separately,
			drained => @upto::text::bigint, consumer => @consumer, lease => @lease::text::interval, `+messageParameters+`) w`, args)
	}
	return calls
}

func sharedWrite(serial bool, groups []writeGroup) *pgx.Batch {
	var messages []groupMessage
	starts := []int{1}
	for _, g := range groups {
		messages = append(messages, g.messages...)
		starts = append(starts, len(messages)+1)
	}
	args := messageArgs(messages)
	args["serial"] = serial
	args["starts"] = starts
	args["channels"] = columnOf(groups, func(g writeGroup) int { return g.channel })
	args["oversized"] = columnOf(groups, func(g writeGroup) bool { return g.oversized })
	args["separately"] = columnOf(groups, func(g writeGroup) bool { return g.separately })
	args["upto"] = columnOf(groups, func(g writeGroup) *string { return nullable(g.claimedUpTo) })
	args["consumers"] = columnOf(groups, func(g writeGroup) *string { return nullable(g.consumer) })
	args["leases"] = columnOf(groups, func(g writeGroup) *string { return nullable(g.lease) })
	calls := &pgx.Batch{}
	calls.Queue(selectWritten+`leat_core.write_shared(streams => @serial, channels => @channels, starts => @starts, oversized => @oversized,
		separately => @separately, claimed_upto => @upto::text[]::bigint[], consumers => @consumers, leases => @leases::text[]::interval[], `+
		messageParameters+`) w`, args)
	return calls
}

// claimGroup is one queue's part of a round.
type claimGroup struct {
	queue, grain      int
	fromIDs           []*int64 // nil: a full scan
	wants             []int
	leases, consumers []*string
}

func separateClaims(groups []claimGroup) *pgx.Batch {
	calls := &pgx.Batch{}
	earlier := 0
	for _, g := range groups {
		calls.Queue(`select (to_jsonb(c) || jsonb_build_object('request', c.request + $7))::text
			from leat_core.claim($1, $2, $3::text[]::interval[], $4, null, $5, $6, false) c`,
			g.queue, g.wants, g.leases, g.consumers, g.fromIDs, g.grain, earlier)
		earlier += len(g.wants)
	}
	return calls
}

func sharedClaim(groups []claimGroup) *pgx.Batch {
	const ranks = 10
	all := claimGroup{fromIDs: make([]*int64, ranks*len(groups))}
	starts := []int{1}
	for i, g := range groups {
		copy(all.fromIDs[ranks*i:], g.fromIDs)
		all.wants = append(all.wants, g.wants...)
		all.leases = append(all.leases, g.leases...)
		all.consumers = append(all.consumers, g.consumers...)
		starts = append(starts, len(all.wants)+1)
	}
	queueIDs := columnOf(groups, func(g claimGroup) int { return g.queue })
	grains := columnOf(groups, func(g claimGroup) int { return g.grain })
	calls := &pgx.Batch{}
	calls.Queue(`select (to_jsonb(c) - 'scan_times' - 'ordinality')::text
		from leat_core.claim_shared($1, $2, $3, $4, $5, $6::text[]::interval[], $7) with ordinality c
		where c.request is not null
		order by c.request, c.ordinality`, queueIDs, starts, grains, all.fromIDs, all.wants, all.leases, all.consumers)
	return calls
}

// sendCalls returns the rows of all the calls.
func sendCalls(tx pgx.Tx, calls *pgx.Batch) (all []string, err error) {
	for _, call := range calls.QueuedQueries {
		call.Query(func(rows pgx.Rows) error {
			var failed error
			all, failed = pgx.AppendRows(all, rows, pgx.RowTo[string])
			return failed
		})
	}
	err = tx.SendBatch(ctx, calls).Close()
	return all, err
}

// sharedChannels counts the channels with an event of this kind whose statement also appended one to another channel. A handover
// does not count, so this shows what a shared statement has done by itself.
func (b broker) sharedChannels(kind string) int {
	b.t.Helper()
	return len(texts(b.t, b.pool, `select distinct unnest(array_agg(channel_id))::text from leat.events
		where kind::text = $1 group by xmin::text, cmin::text having count(distinct channel_id) > 1`, kind))
}

// sharedVersionedStreams is like sharedChannels, for the streams whose versions a shared write has indexed.
func (b broker) sharedVersionedStreams() int {
	b.t.Helper()
	return len(texts(b.t, b.pool, `select distinct unnest(array_agg(channel_id))::text from leat.stream_keys
		group by xmin::text, cmin::text having count(distinct channel_id) > 1`))
}
