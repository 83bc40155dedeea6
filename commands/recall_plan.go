package commands

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/check"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// recallPlan is the result of leat_core.plan_recall or plan_in_order, and what other recalls have queued since. It is empty
// for a plain republish.
type recallPlan struct {
	ahead       []plannedMessage                        // the selected messages that no page has passed yet, in order
	queuedSince map[domain.MessageID][]domain.ChannelID // the queues of other recalls' copies, by first run
	seen        domain.Position                         // no recall has made a copy up to here that the plan lacks
	settled     domain.Position                         // no message up to here was uncommitted when the plan was made
	keys        []string                                // in a FIFO queue, those of which the plan copies a message
	lastKeys    []string                                // set if only the last page remains, which catches up with these keys
	catchUps    int
}

// plannedMessage is a row of a plan. Its exported fields are what leat_core.republish needs of it.
type plannedMessage struct {
	id       domain.MessageID
	key      string
	Place    int64              `json:"place"`
	FirstRun domain.MessageID   `json:"firstRun"`
	Verdict  string             `json:"verdict,omitempty"`
	WaitsIn  []domain.ChannelID `json:"waitsIn,omitempty"`
	AckedBy  string             `json:"ackedBy,omitempty"`
	AckedAt  *time.Time         `json:"ackedAt,omitempty"`
}

// verdictNewer marks a message that the copies of its FIFO key would overtake.
const verdictNewer = "newer"

// isCopied reports whether the recall copies the message, unless another recall is faster.
func (m *plannedMessage) isCopied(state *republishState) bool {
	return m.Verdict == "" || m.Verdict == "recalled" && !state.SkipRecalled || m.Verdict == verdictNewer && state.Newer == NewerInclude
}

// recallHorizonSQL waits for the page that another recall is publishing, so that the next statement sees its copies.
const recallHorizonSQL = `-- commands.recallHorizon
select pg_sequence_last_value('leat.position_seq'), leat_core.settled_position()
from pg_advisory_xact_lock_shared(leat_core.lock_class('recall'), 1)`

const planRecallSQL = `-- commands.planRecall
select p.place, p.id, p.first_run, coalesce(p.verdict, ''), p.waits_in, '', null::timestamptz, ''
from leat_core.plan_recall($1::text::leat.republishes, $2) p`

const planInOrderSQL = `-- commands.planInOrder
select p.place, p.id, p.first_run, coalesce(p.verdict, ''), p.waits_in, coalesce(p.acked_by, ''), p.acked_at, p.key
from leat_core.plan_in_order($1::text::leat.republishes, $2, $3) p`

// planRecall decides which of the selected messages are copied. Of several runs of a message through its queue, that is only the
// last, also if the message has come back from an error queue in between. Failures from different queues that share an error queue
// are different messages. If the copies can reach only streams, a recall that does not mark them copies every selected run.
// With keys, it plans only the newer messages that the copies of those keys have overtaken.
func (r *republisher) planRecall(ctx context.Context, keys []string) error {
	if !r.state.isRecall || r.state.Finished {
		return nil
	}
	pool := r.broker.env.Pool
	sql, args := planRecallSQL, []any{r.state.rowText, r.ids}
	if r.state.inOrder {
		sql, args = planInOrderSQL, append(args, keys)
	}
	r.plan.queuedSince = map[domain.MessageID][]domain.ChannelID{}
	if err := stmt.QueryRow(ctx, pool, recallHorizonSQL, nil, &r.plan.seen, &r.plan.settled); err != nil {
		return err
	}
	return r.withViews(ctx, func() error {
		rows, err := pool.Query(ctx, sql, args...)
		if err == nil {
			r.plan.ahead, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (m plannedMessage, err error) {
				return m, row.Scan(&m.Place, &m.id, &m.FirstRun, &m.Verdict, &m.WaitsIn, &m.AckedBy, &m.AckedAt, &m.key)
			})
		}
		if r.state.inOrder {
			r.plan.keys = r.plan.copiedKeys(&r.state)
		}
		return eventstore.FromPg(err)
	})
}

func (p *recallPlan) copiedKeys(state *republishState) []string {
	keys := map[string]bool{}
	for i := range p.ahead {
		if m := &p.ahead[i]; m.isCopied(state) {
			keys[m.key] = true
		}
	}
	return slices.Collect(maps.Keys(keys))
}

// needsChoice reports whether the plan would let copies overtake newer messages, although the operator has not chosen that.
func (p *recallPlan) needsChoice(state *republishState) bool {
	return state.Newer == "" && p.countNewer() > 0 && slices.ContainsFunc(p.ahead, func(m plannedMessage) bool { return m.isCopied(state) })
}

func (p *recallPlan) countNewer() (n int) {
	for i := range p.ahead {
		if p.ahead[i].Verdict == verdictNewer {
			n++
		}
	}
	return n
}

// choiceError refuses a recall for which needsChoice holds. advice continues the text.
func (p *recallPlan) choiceError(advice string) error {
	var f check.Faults
	f.Invalid(-1, "newer", "is required, because the copies would be processed after newer messages of their keys, of which there are %d: "+
		"%s runs those again too, in order, and %s runs only the selection%s", p.countNewer(), NewerInclude, NewerSkip, advice)
	return f.Err()
}

// maxCatchUps lets a recall end although its keys get messages faster than it copies them. Its last page then has all the rest.
const maxCatchUps = 5

// catchUp plans a recall of a FIFO queue again when its plan is used up, because its copies have overtaken the messages that
// were published between the plan and their page. If it runs those again too, each round overtakes further ones. So once they fit
// into a page, it leaves them to the last page, which is planned while their publishers wait.
func (r *republisher) catchUp(ctx context.Context) error {
	p := &r.plan
	p.dropPassed(&r.state)
	p.dropUnsettled(&r.state)
	if len(p.ahead) > 0 || len(p.keys) == 0 {
		return nil
	}
	p.catchUps++
	if err := r.planRecall(ctx, p.keys); err != nil {
		return err
	}
	p.dropUnsettled(&r.state)
	if r.state.Newer == NewerInclude && (len(p.ahead) <= r.pageSize() || p.catchUps > maxCatchUps) {
		p.ahead, p.lastKeys = nil, p.keys
	}
	return nil
}

// dropUnsettled leaves the newest messages to the next round. An open transaction may still commit one between them, which
// that round would not see once the cursor has passed its place.
func (p *recallPlan) dropUnsettled(state *republishState) {
	for state.Newer == NewerInclude && len(p.ahead) > 0 {
		if last := &p.ahead[len(p.ahead)-1]; last.Verdict != verdictNewer || last.Place <= int64(p.settled) {
			return
		}
		p.ahead = p.ahead[:len(p.ahead)-1]
	}
}

func (p *recallPlan) dropPassed(state *republishState) {
	isPassed := func(m *plannedMessage) bool {
		if state.inOrder {
			return m.Place <= int64(state.afterID)
		}
		return cmp.Or(cmp.Compare(m.Place, state.next), cmp.Compare(m.id, state.afterID)) <= 0
	}
	for len(p.ahead) > 0 && isPassed(&p.ahead[0]) {
		p.ahead = p.ahead[1:]
	}
}

// page returns the plan of the next messages by their IDs, and the length of a page that copies at most size of them.
// Messages that are left out do not count, so that a recall at a low rate passes them quickly.
func (p *recallPlan) page(state *republishState, size int) (planned map[domain.MessageID]plannedMessage, length int) {
	p.dropPassed(state)
	planned = map[domain.MessageID]plannedMessage{}
	for i := 0; i < min(size, len(p.ahead)); i++ {
		m := p.ahead[i]
		if size < republishPageSize && !m.isCopied(state) {
			size++
		}
		if state.inOrder && i+1 == size && size < len(p.ahead) && p.ahead[size].Place == m.Place { // the cursor cannot divide a place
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
