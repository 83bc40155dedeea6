package publish

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"

	"leat/commands/internal/check"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
)

func (m *Message) checkCall(f *check.Faults, i int) {
	if !eventstore.IsLabel(m.Client) {
		f.Invalid(i, "client", eventstore.LabelRule)
	}
}

// callTimeLayout has a fixed width, so that times can be compared as text.
const callTimeLayout = `"2006-01-02T15:04:05.000000Z"`

// addCall records who has published message i to an outbox, and when: in its event for the log, and in its headers for consumers.
// The actor still begins with the producer, whom the channel checks.
func (c *publishColumns) addCall(n, i int, actor string, m *Message) {
	at := m.CalledAt.UTC().Format(callTimeLayout)
	c.addEventData(n, i, `"calledAt":`+at)
	added := `"leat-outbox-time":` + at
	if m.Client != "" {
		name, _ := json.Marshal(m.Client) // a string has no error
		added += `,"leat-outbox-client":` + string(name)
		setCell(&c.actors, n, i, stmt.Text(producerOf(actor)+"/"+m.Client))
	}
	// The headers are a valid object. Of two members with the same name, PostgreSQL keeps the last.
	start := "{"
	if open := bytes.TrimSpace(bytes.TrimSuffix(bytes.TrimSpace(m.Headers), []byte("}"))); len(open) > 1 {
		start = string(open) + ","
	}
	setCell(&c.headers, n, i, stmt.Text(start+added+"}"))
}

const channelsMeetSQL = `-- commands.channelsMeet
with recursive reached (source, id) as (
    select s.id, s.id from unnest($1::integer[]) s (id)
    union
    select r.source, l.target_id
    from reached r
    cross join lateral (select l.target_id from leat.links l where l.source_id = r.id and l.enabled offset 0) l
)
select count(*) > count(distinct r.id) from reached r`

// Meet reports whether messages to different channels of a transaction may reach the same one. It asks the database, because the
// cache may not know of a new link yet.
func Meet(ctx context.Context, db stmt.Querier, publishes []*Staged) (meet bool, err error) {
	channels := make([]domain.ChannelID, len(publishes))
	for i, s := range publishes {
		channels[i] = s.submission.channel.ID
	}
	slices.Sort(channels)
	err = stmt.QueryRow(ctx, db, channelsMeetSQL, []any{slices.Compact(channels)}, &meet)
	return meet, stmt.NotExecuted(err)
}

// Arrange routes the messages of a transaction. If they Meet, it reports that, and has them written in the order of the request.
func (pub *Publisher) Arrange(ctx context.Context, publishes []*Staged) (meet bool, err error) {
	if meet, err = Meet(ctx, pub.env.Pool, publishes); err != nil {
		return false, err
	}
	for _, s := range publishes {
		s.submission.keepsOrder = meet
		// PostgreSQL would take longer to route a backlog than to store it.
		if s.routes, err = pub.route(ctx, s.submission); err != nil {
			return false, stmt.NotExecuted(err)
		} else if s.routes.table != nil && s.routes.table.MatchesHeaders() { // the messages still lack those of addCall
			s.routes = routes{}
		}
	}
	return meet, nil
}
