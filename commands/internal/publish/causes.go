package publish

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"slices"

	"leat/commands/internal/check"
	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

func (m *Message) checkCauses(f *check.Faults, i int) {
	switch {
	case len(m.CausedBy) > domain.MaxCauses:
		f.Invalid(i, "causedBy", "must have at most %d message ids", domain.MaxCauses)
	case len(m.CausedBy) > 0 && slices.Min(m.CausedBy) <= 0:
		f.Invalid(i, "causedBy", "must have message ids, which are greater than 0")
	}
}

// sortedUnique returns a copy of ids that is sorted and has no repeats.
func sortedUnique(ids []domain.MessageID) []domain.MessageID {
	ids = slices.Clone(ids)
	slices.Sort(ids)
	return slices.Compact(ids)
}

// addCauses stores the CausedBy IDs of message i in the columns of a batch of n messages.
func (c *publishColumns) addCauses(n, i int, ids []domain.MessageID) {
	ids = sortedUnique(ids)
	setCell(&c.causes, n, i, ids)
	c.latestCause = max(c.latestCause, ids[len(ids)-1])
	data := domain.AppendCauses(append(make([]byte, 0, 64), `{"causedBy":[`...), ids)
	setCell(&c.eventData, n, i, stmt.Text(string(append(data, "]}"...))))
}

// moveForeignCauses moves the causes that belong to another log into a header, so that they are never looked up. named is
// their log unless a message says otherwise. leat_core.place_causes does the same in SQL.
func (p *submission) moveForeignCauses(own, named domain.LogID) {
	cloned := false
	for _, i := range p.pendingIndexes {
		m := &p.messages[i]
		if own == "" || len(m.CausedBy) == 0 || !own.Foreign(named) && !bytes.Contains(m.Headers, []byte(domain.CauseLogHeader)) {
			continue
		}
		if !cloned { // leave the caller's messages unchanged
			p.messages = slices.Clone(p.messages)
			cloned = true
		}
		p.messages[i].moveForeignCauses(own, named)
	}
}

func (m *Message) moveForeignCauses(own, named domain.LogID) {
	var text string
	headers := map[string]json.RawMessage{}
	_ = json.Unmarshal(m.Headers, &headers) // they are validated, so this only fails if there are none
	_ = json.Unmarshal(headers[domain.CauseLogHeader], &text)
	if id, err := domain.ParseLogID(text); err == nil { // any other value is an ordinary header
		named = id
		delete(headers, domain.CauseLogHeader)
	}
	if own.Foreign(named) {
		headers[domain.ForeignCausesHeader], _ = json.Marshal(domain.ForeignCauses{Log: named, MessageIDs: sortedUnique(m.CausedBy)}.String())
		m.CausedBy = nil
	}
	m.Headers = nil
	if len(headers) > 0 {
		m.Headers, _ = json.Marshal(headers)
	}
}

// causeChannelsSQL returns the channel of each cause. It stops at the first message missing from the log, for which it
// returns 0, and before those that precede the log's beginning.
const causeChannelsSQL = `-- commands.causeChannels
select array_agg(coalesce(c.channel_id, 0) order by c.n)
from leat_core.channels_of(array(select id from unnest($1::bigint[]) id where id >= coalesce((select b.first_position from leat.log_begin b), 1)), true)
    with ordinality c (message_id, channel_id, n)`

// lostCausesSQL returns those of the causes that lie where the log has lost events: before its beginning, in a gap, or among the
// positions that a restore has skipped. Each comes with its channel if the log has kept it, and otherwise with 0.
const lostCausesSQL = `-- commands.lostCauses
with lost as materialized (
    select c.id
    from unnest($1::bigint[]) c (id)
    where c.id <@ (
        select range_agg(r.range)
        from (
            select int8range(0, b.first_position) from leat.log_begin b
            union all
            select int8range(g.low, g.high, '[]') from leat.log_gaps g
            union all
            select int8range(least((e.data ->> 'lastPosition')::bigint + 1, e.position), e.position)
            from unnest('{log.restored,log.advanced}'::leat.event_kind[]) kind, leat_core.log_notes(kind) e
        ) r (range))
)
select array_agg(l.id), array_agg(coalesce(a.channel_id, 0))
from lost l
full join leat_core.arrivals(null, array(select l.id from lost l order by 1), farthest => 4096) a on a.id = l.id -- a full join prevents a nested loop plan`

// maxMissingCauses limits how many lookups of CausedBy IDs may find nothing in one AMQP request, because searching the
// log for a missing message is slow. Once the limit is reached, the unchecked IDs are dropped from CausedBy.
const maxMissingCauses = 8

// authorizeCauses checks that the publisher may refer to the messages listed in CausedBy, by calling allow with the channel
// of each. For an AMQP request it removes the forbidden IDs instead of failing, because the client may just be echoing
// a header that the broker added to a delivery.
func (pub *Publisher) authorizeCauses(ctx context.Context, db stmt.Querier, p *submission, allow func(channel string) error) error {
	var ids []domain.MessageID
	for _, i := range p.pendingIndexes {
		ids = append(ids, p.messages[i].CausedBy...)
	}
	ids = sortedUnique(ids)
	slices.Reverse(ids) // newest first, so that messages dropped by retention come last
	channels, err := causeChannels(ctx, db, ids, p.viaAMQP)
	if err != nil {
		return err
	}
	refused := map[domain.MessageID]bool{}
	verdicts := map[domain.ChannelID]error{leftTheLog: nil}
	for _, id := range ids {
		channel := channels[id]
		if _, asked := verdicts[channel]; !asked {
			name, err := pub.causeChannel(ctx, db, channel)
			if err != nil {
				return err
			}
			verdicts[channel] = allow(name)
		}
		if err := verdicts[channel]; err != nil && !p.viaAMQP {
			return err
		} else if err != nil {
			refused[id] = true
		}
	}
	p.omitCauses(refused)
	return nil
}

// leftTheLog stands for the channel of a cause that the log has lost. Anybody may name such a cause, because nobody can check it, and
// its publisher may have waited in an outbox for days. It stays in the message, so that a dedup ID goes on holding for it.
const leftTheLog domain.ChannelID = -1

// causeChannels looks up the channels of causes, which have to be in descending order. The result lacks those that are no messages.
// Unless goOn is set, it ends at the first of these.
func causeChannels(ctx context.Context, db stmt.Querier, ids []domain.MessageID, goOn bool) (map[domain.MessageID]domain.ChannelID, error) {
	found := make(map[domain.MessageID]domain.ChannelID, len(ids))
	for round := 0; len(ids) > 0 && round < maxMissingCauses; round++ {
		var channels []domain.ChannelID
		if err := stmt.QueryRow(ctx, db, causeChannelsSQL, []any{ids}, &channels); err != nil {
			return nil, err
		}
		for i, channel := range channels {
			found[ids[i]] = channel
		}
		last := max(len(channels), 1) - 1
		if round == 0 && found[ids[len(ids)-1]] == 0 {
			if err := findLostCauses(ctx, db, ids[last:], found); err != nil {
				return nil, err
			}
		}
		if found[ids[last]] == 0 && !goOn {
			break
		}
		ids = slices.DeleteFunc(slices.Clone(ids[last+1:]), func(id domain.MessageID) bool { return found[id] != 0 })
	}
	return found, nil
}

func findLostCauses(ctx context.Context, db stmt.Querier, ids []domain.MessageID, found map[domain.MessageID]domain.ChannelID) error {
	var (
		lost     []domain.MessageID
		channels []domain.ChannelID
	)
	err := stmt.QueryRow(ctx, db, lostCausesSQL, []any{ids}, &lost, &channels)
	for i, id := range lost {
		found[id] = cmp.Or(found[id], channels[i], leftTheLog)
	}
	return err
}

func (pub *Publisher) causeChannel(ctx context.Context, db stmt.Querier, id domain.ChannelID) (string, error) {
	if id == 0 {
		return "", nil
	}
	return pub.env.Channels.NameOf(ctx, db, id)
}

// omitCauses removes causes from the pending messages, without changing the caller's slices.
func (p *submission) omitCauses(ids map[domain.MessageID]bool) {
	if len(ids) == 0 {
		return
	}
	p.messages = slices.Clone(p.messages)
	for _, i := range p.pendingIndexes {
		m := &p.messages[i]
		m.CausedBy = slices.DeleteFunc(slices.Clone(m.CausedBy), func(id domain.MessageID) bool { return ids[id] })
	}
}
