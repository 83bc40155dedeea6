package commands

import (
	"cmp"
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// recallPlan is the result of leat_core.plan_recall, and what other recalls have queued since. It is empty for a plain
// republish.
type recallPlan struct {
	ahead       []plannedMessage                        // the selected messages that no page has passed yet, in order
	queuedSince map[domain.MessageID][]domain.ChannelID // the queues of other recalls' copies, by first run
	seen        domain.Position                         // no recall has made a copy up to here that the plan lacks
}

// plannedMessage is a row of leat_core.plan_recall. Its exported fields are what leat_core.republish needs of it.
type plannedMessage struct {
	place    int64
	id       domain.MessageID
	FirstRun domain.MessageID   `json:"firstRun"`
	Verdict  string             `json:"verdict,omitempty"`
	WaitsIn  []domain.ChannelID `json:"waitsIn,omitempty"`
}

// recallHorizonSQL waits for the page that another recall is publishing, so that the next statement sees its copies.
const recallHorizonSQL = `-- commands.recallHorizon
select pg_sequence_last_value('leat.position_seq')
from pg_advisory_xact_lock_shared(leat_core.lock_class('recall'), 1)`

const planRecallSQL = `-- commands.planRecall
select p.place, p.id, p.first_run, coalesce(p.verdict, ''), p.waits_in
from leat_core.plan_recall($1::text::leat.republishes, $2) p`

// planRecall decides which of the selected messages are copied. Of several runs of a message through its queue, that is only the
// last, also if the message has come back from an error queue in between. Failures from different queues that share an error queue
// are different messages. If the copies can reach only streams, a recall that does not mark them copies every selected run.
func (r *republisher) planRecall(ctx context.Context) error {
	if !r.state.isRecall || r.state.Finished {
		return nil
	}
	pool := r.broker.env.Pool
	r.plan.queuedSince = map[domain.MessageID][]domain.ChannelID{}
	if err := stmt.QueryRow(ctx, pool, recallHorizonSQL, nil, &r.plan.seen); err != nil {
		return err
	}
	return r.withViews(ctx, func() error {
		rows, err := pool.Query(ctx, planRecallSQL, r.state.rowText, r.ids)
		if err == nil {
			r.plan.ahead, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (m plannedMessage, err error) {
				return m, row.Scan(&m.place, &m.id, &m.FirstRun, &m.Verdict, &m.WaitsIn)
			})
		}
		return eventstore.FromPg(err)
	})
}

// page returns the plan of the next messages by their IDs, and the length of a page that copies at most size of them.
// Messages that are left out do not count, so that a recall at a low rate passes them quickly.
func (p *recallPlan) page(state *republishState, size int) (planned map[domain.MessageID]plannedMessage, length int) {
	for len(p.ahead) > 0 && cmp.Or(cmp.Compare(p.ahead[0].place, state.next), cmp.Compare(p.ahead[0].id, state.afterID)) <= 0 {
		p.ahead = p.ahead[1:]
	}
	planned = map[domain.MessageID]plannedMessage{}
	for i := 0; i < min(size, len(p.ahead)); i++ {
		m := p.ahead[i]
		if size < republishPageSize && m.Verdict != "" && (m.Verdict != "recalled" || state.SkipRecalled) {
			size++
		}
		m.WaitsIn = slices.Concat(m.WaitsIn, p.queuedSince[m.FirstRun])
		planned[m.id] = m
	}
	return planned, size
}

// learn adds what a page has found out about other recalls.
func (p *recallPlan) learn(seen domain.Position, queued map[domain.MessageID][]domain.ChannelID) {
	p.seen = seen
	for firstRun, queues := range queued {
		p.queuedSince[firstRun] = append(p.queuedSince[firstRun], queues...)
	}
}
