package eventstore

import (
	"cmp"
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
)

// checkRewriteClaims finds the erasure behind each rewritten field.
func (p *chainCheck) checkRewriteClaims(ctx context.Context, tx pgx.Tx, claims []tree.Claim) error {
	if len(claims) == 0 {
		return nil
	}
	var known tree.Erasures
	renewed, err := readResealExemption(ctx, tx)
	if err != nil {
		return err
	}
	for i := range claims {
		c := &claims[i]
		if i == 0 || claims[i-1].Position != c.Position {
			p.Erased++
		}
		if renewed.appliesTo(c) {
			continue
		}
		erasure, err := findErasure(ctx, tx, &known, c)
		if err != nil {
			return err
		}
		if erasure == 0 { // stop at the first unexplained change: each search may read the rest of the log
			p.addFault(domain.ChainFault{Kind: domain.FaultChanged, From: c.Position, To: c.Position, Sealed: 1, Found: 1, Detail: c.Unaccounted().Error()})
			return nil
		}
		p.noteErasure(erasure)
	}
	return nil
}

func (p *chainCheck) noteErasure(event domain.Position) {
	if i, known := slices.BinarySearch(p.Erasures, event); !known {
		p.Erasures = slices.Insert(p.Erasures, i, event)
	}
}

// resealExemption identifies the log.resealed events (records of erased fields) that are valid without a message.erased event
// in the log. Retention and restores verify such records and append them again, but may drop the erasure events.
type resealExemption struct {
	lastRestore        domain.Position // the last log.restored event
	compactedEnd       domain.Position // the end of the compacted partitions
	firstSealAfterDrop domain.Position // the first log.sealed event after retention's log.dropped and log.resealed events
}

func (r *resealExemption) appliesTo(c *tree.Claim) bool {
	return c.Event < r.lastRestore || c.Position <= r.compactedEnd && c.Event < r.firstSealAfterDrop
}

const lastRestoreSQL = `-- eventstore.lastRestore
select case
    when exists (select from leat.archive_restore) then $1::bigint
    else coalesce((select e.position from leat.home h, leat_core.event(h.restored) e where e.kind = 'log.restored'), 0) end`

func readResealExemption(ctx context.Context, tx pgx.Tx) (r resealExemption, err error) {
	if err := tx.QueryRow(ctx, lastRestoreSQL, endOfLog).Scan(&r.lastRestore); err != nil {
		return r, err
	}
	dropped, err := readLogDroppedEvent(ctx, tx, nil)
	if err != nil || dropped.eventPosition == 0 {
		return r, err
	}
	seal, err := sealOf(ctx, tx, dropped.eventPosition)
	r.compactedEnd = dropped.To
	r.firstSealAfterDrop = cmp.Or(seal.Position, endOfLog)
	return r, err
}

const lastErasureSQL = `-- eventstore.lastErasure
select x.position
from leat_core.walk($q$
    select e.position from leat.events e
    where e.position >= $1 and e.position < $2 and e.kind = 'message.erased'
    order by e.position desc
    limit 1
$q$, leat_core.parts($1, $2, '{message.erased}', true), 0, 1) x (position bigint)`

// findErasure returns the message.erased event that explains a rewritten field, or 0. It searches backwards from the
// field's log.resealed event, which the erasure appended in the same transaction, and adds each erasure that it reads
// to known.
func findErasure(ctx context.Context, tx pgx.Tx, known *tree.Erasures, c *tree.Claim) (domain.Position, error) {
	after, to := max(c.Position, c.After), c.Event
	if c.Marker > 0 {
		after, to = c.Marker-1, c.Marker
	}
	for known.Account(c) == 0 && to > after {
		rows, _ := tx.Query(ctx, lastErasureSQL, after, to)
		last, err := pgx.CollectRows(rows, pgx.RowTo[domain.Position])
		if err != nil || len(last) == 0 {
			return 0, err
		}
		to = last[0] - 1
		err = withScopedLocks(ctx, tx, func() error {
			return readEvents(ctx, tx, last, func(_ domain.Position, row [][]byte) error {
				known.Note(new(rowEvent).decode(row, nil))
				return nil
			})
		})
		if err != nil {
			return 0, err
		}
	}
	return known.Account(c), nil
}
