package queries

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

// effect says what a kind of event does to a message. It is a row of leat.effects.
type effect struct {
	Kind     eventstore.Kind
	State    *int16 // new state of the message, an index of runStates; nil: the message has left its queue
	Attempts *int   // added to the attempts; nil: the attempts start again at 0
}

type effects map[eventstore.Kind]effect

const effectsSQL = `-- queries.effects
select e.kind::text,
       e.state,
       e.attempts
from leat.effects e`

func (q *Queries) readEffects(ctx context.Context) (effects, error) { return q.source.effects(ctx) }

// effects returns how each event kind changes a message's state and attempt count. It loads leat.effects on the first
// call and caches it.
func (l liveLog) effects(ctx context.Context) (effects, error) {
	if known := l.q.effects.Load(); known != nil {
		return *known, nil
	}
	list, err := collect(ctx, l.q.pool, pgx.RowToStructByPos[effect], effectsSQL)
	if err != nil {
		return nil, err
	}
	known := make(effects, len(list))
	for _, e := range list {
		known[e.Kind] = e
	}
	l.q.effects.Store(&known)
	return known, nil
}
