package commands

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// DeadLettersPreview is what only a dry run says about the selected dead letters.
type DeadLettersPreview struct {
	Selected     int64
	Circuits     int64      // circuits that block some of them
	Skipped      int64      // those that a FIFO key has gone on without, and that would be recovered
	Overtaking   int64      // circuits whose earlier dead letters a recovery by IDs would pass
	NextExpiryAt *time.Time // when the TTL of the next message ends that those circuits hold
	CountedAt    time.Time  // as DiedBefore, it keeps a command from selecting later dead letters
}

// deadCount is a row of leat_core.count_dead.
type deadCount struct {
	RoutingKey   string
	Open         bool
	Kind         string
	Expires      bool
	Size, Chosen int64
	IDs          []domain.MessageID
	NextExpiryAt *time.Time
	EndsOnOlder  bool // closing the key's circuit needs RenewTTL or LetExpire
	TooNew       bool // the circuit was opened since the request's OpenedBefore

	LastNamed, FirstOther int64 // places in the order of the key; 0: none
}

// isBlocked reports whether closing their circuit recovers these dead letters by default.
func (c deadCount) isBlocked() bool { return c.Open && (c.Kind == "failed" || c.Kind == "held") }

// keysBlocking returns the keys whose circuits block a selected dead letter, and may be closed.
func keysBlocking(counts []deadCount) map[string]bool {
	keys := map[string]bool{}
	for _, c := range counts {
		if c.isBlocked() && c.Chosen > 0 && !c.TooNew {
			keys[c.RoutingKey] = true
		}
	}
	return keys
}

// keysOvertaken returns the keys on which a dead letter that is selected by its ID comes after a blocked one that is not.
func keysOvertaken(counts []deadCount) map[string]bool {
	last := map[string]int64{}
	for _, c := range counts {
		last[c.RoutingKey] = max(last[c.RoutingKey], c.LastNamed)
	}
	keys := map[string]bool{}
	for _, c := range counts {
		if c.isBlocked() && c.FirstOther != 0 && c.FirstOther < last[c.RoutingKey] {
			keys[c.RoutingKey] = true
		}
	}
	return keys
}

func earlier(a, b *time.Time) *time.Time {
	if a == nil || b != nil && b.Before(*a) {
		return b
	}
	return a
}

func (b Broker) readDeadCounts(ctx context.Context, sql string, args ...any) (counts []deadCount, err error) {
	read := func(rows pgx.Rows) (err error) {
		counts, err = pgx.CollectRows(rows, pgx.RowToStructByPos[deadCount])
		return err
	}
	err = stmt.Run(ctx, b.env.Pool, stmt.Statement{SQL: sql, Args: args, Read: read})
	return counts, err
}

const countDeadSQL = `-- commands.countDead
select d.* from leat_core.count_dead($1, ` + deadLetterFilterSQL + `, $10, target => nullif($11, ''), opened_before => $12) d`

// count counts the selected dead letters that have died before start.
func (w *deadLetterJob) count(ctx context.Context, req DeadLetters, start time.Time) ([]deadCount, error) {
	return w.broker.readDeadCounts(ctx, countDeadSQL, slices.Concat([]any{w.ch.ID}, req.Filter.args(start), []any{req.IDs, w.redriveTarget, w.openedBefore})...)
}

// preview sets the result that the command would have if every message found a route and room.
func (w *deadLetterJob) preview(ctx context.Context, req DeadLetters, start time.Time) error {
	counts, err := w.count(ctx, req, start)
	if err != nil {
		return err
	}
	keys := keysBlocking(counts)
	r, p := &w.result, &DeadLettersPreview{Circuits: int64(len(keys)), CountedAt: start}
	r.Preview = p
	refused := map[string]bool{}
	if w.closeCircuits {
		for _, c := range counts {
			if keys[c.RoutingKey] && c.EndsOnOlder && !w.renewTTL && !w.letExpire {
				refused[c.RoutingKey] = true
			}
		}
		r.WouldExpire = int64(len(refused))
		r.Closed = p.Circuits - r.WouldExpire
	} else if w.eventKind == eventstore.MessageRecovered {
		p.Overtaking = int64(len(keysOvertaken(counts)))
	}
	for _, c := range counts {
		p.Selected += c.Chosen
		closes := w.closeCircuits && keys[c.RoutingKey] && !refused[c.RoutingKey]
		if keys[c.RoutingKey] {
			p.NextExpiryAt = earlier(p.NextExpiryAt, c.NextExpiryAt)
		}
		switch {
		case closes && c.isBlocked():
			if w.redriveTarget != "" {
				r.Done += c.Chosen
				c.Size -= c.Chosen
			}
			if c.Expires && !w.renewTTL {
				r.Expired += c.Size
			} else {
				r.Done += c.Size
				r.ByClosing += c.Size
			}
		case (c.TooNew || refused[c.RoutingKey] && c.isBlocked()) && req.IDs != nil && !w.passesCircuits(): // these would fail
		case c.Open && !cmp.Or(closes, req.IDs != nil, w.eventKind == eventstore.MessagePurged, w.passesCircuits()):
			r.CircuitOpen += c.Chosen
			r.Remaining += c.Chosen
		default:
			r.Done += c.Chosen
			if c.Kind == "skipped" {
				p.Skipped += c.Chosen
			}
		}
	}
	return nil
}
