package eventstore

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// logDroppedData is the part of a log.dropped event's data that leat_core.log_base does not give.
type logDroppedData struct {
	From   domain.Position `json:"from"`
	To     domain.Position `json:"to"`
	Bytes  int64           `json:"bytes"`            // disk size of the replaced partitions
	Digest *domain.Digest  `json:"digest,omitempty"` // digest of the hash chain at To; earlier releases omit it in a log without seals
	// Kept has the digests of the events up to To that retention has kept, in blocks that each lie within one
	// partition.
	Kept      []domain.Block `json:"kept,omitempty"`
	Forgotten *string        `json:"forgotten,omitempty"` // IDs of finished messages whose history was dropped; see leat_core.forgotten

	// The times of the first and the last event that this drop has taken from the log. They are absent if it only removes
	// events that an earlier one had kept.
	FirstAt time.Time `json:"firstAt,omitzero"`
	LastAt  time.Time `json:"lastAt,omitzero"`
	// The rule under which they went: their minimum age, and whether they had to be archived first.
	Retention string `json:"retention,omitempty"`
	Archived  bool   `json:"archived"`

	eventPosition domain.Position // position of the log.dropped event; 0 if there is none
	isLatest      bool
}

const logDroppedEventSQL = `-- eventstore.logDroppedEvent
select jsonb_build_object('to', e.data -> 'to', 'digest', e.data -> 'digest', 'kept', e.data -> 'kept'),
       e.position,
       exists (select from leat.log_begin b where b.event = e.position)
from (select coalesce($1::bigint, (select b.event from leat.log_begin b)) as place offset 0) p
cross join lateral leat_core.event(p.place) e
where e.kind = 'log.dropped'`

// readLogDroppedEvent reads the log.dropped event at a position. nil stands for the latest one.
func readLogDroppedEvent(ctx context.Context, db poolOrTx, event *domain.Position) (logDroppedData, error) {
	var (
		d    logDroppedData
		data []byte
	)
	switch err := db.QueryRow(ctx, logDroppedEventSQL, event).Scan(&data, &d.eventPosition, &d.isLatest); {
	case errors.Is(err, pgx.ErrNoRows):
		return d, nil
	case err != nil:
		return d, err
	}
	err := json.Unmarshal(data, &d)
	return d, err
}

// chainStart returns the hash chain state from which the first seal still in the log continues.
func (d *logDroppedData) chainStart() domain.ChainPoint {
	if d.Digest == nil {
		return domain.ChainPoint{}
	}
	return domain.ChainPoint{To: d.To, Digest: *d.Digest}
}

// keptBlocks returns the hash chain blocks of the events that retention kept. Their ranges cover all positions up to d.To.
func (d *logDroppedData) keptBlocks() []sealedBlock {
	blocks := blocksOf([]domain.Seal{{From: 1, Blocks: d.Kept, Position: d.eventPosition}})
	if len(blocks) > 0 {
		blocks[len(blocks)-1].To = d.To
	}
	return blocks
}

// verifyPage verifies one page of the hash chain. If the page starts among the old events that retention has kept, it
// checks them against their log.dropped event, and otherwise it checks seals. A ChainPoint among kept events has the
// log.dropped event as its Seal, and the chain's digest at the end of the dropped range.
func (p *chainCheck) verifyPage(ctx context.Context, tx pgx.Tx, expect *domain.Digest) error {
	kept, err := p.checkBegin(ctx, tx)
	if err != nil {
		return err
	}
	if kept != nil {
		return p.verifyKeptEvents(ctx, tx, kept)
	}
	return p.verify(ctx, tx, expect)
}

// checkBegin checks the place where the page begins. If that is among kept events, it returns their log.dropped event.
func (p *chainCheck) checkBegin(ctx context.Context, tx pgx.Tx) (kept *logDroppedData, err error) {
	latest, err := readLogDroppedEvent(ctx, tx, nil)
	if err != nil {
		return nil, err
	}
	dropped, err := readLogDroppedEvent(ctx, tx, &p.Begin.Seal)
	if err != nil {
		return nil, err
	}
	if len(dropped.Kept) > 0 && dropped.chainStart().Digest == p.Begin.Digest {
		switch {
		case p.Begin.To >= dropped.To:
			p.Begin.Seal = 0
			p.End.Seal = 0
		case dropped.isLatest:
			return &dropped, nil
		default:
			return nil, latest.overtakenError()
		}
	}
	if err := p.checkStartingSeal(ctx, tx); err != nil {
		return nil, err
	}
	if len(p.Faults) == 0 && p.Begin.To < latest.chainStart().To {
		return nil, latest.overtakenError()
	}
	return nil, p.checkDroppedRangeEmpty(ctx, tx, &latest)
}

// overtakenError is the error for a page whose events this drop has taken. The page cannot simply begin later, because an
// archive would then get a gap.
func (d *logDroppedData) overtakenError() error {
	e := domain.NewError(domain.EventsGone, "Retention has compacted the log since the previous page, up to position %d. Verify it again, or start a new archive.", d.To)
	e.First = d.To + 1
	return e
}

const firstEventSQL = `-- eventstore.firstEvent
select e.position from leat.events e where e.position <= $1 order by e.position limit 1`

// checkDroppedRangeEmpty verifies that no events remain in the range that the chain skips because retention dropped all of it.
func (p *chainCheck) checkDroppedRangeEmpty(ctx context.Context, tx pgx.Tx, latest *logDroppedData) error {
	if p.Begin.Seal > 0 || p.Begin.To == 0 || len(latest.Kept) > 0 {
		return nil
	}
	var first domain.Position
	rows, _ := tx.Query(ctx, firstEventSQL, pgx.QueryExecModeCacheDescribe, p.Begin.To)
	_, err := pgx.ForEachRow(rows, []any{&first}, func() error {
		p.addFault(domain.ChainFault{Kind: domain.FaultAdded, From: first, To: p.Begin.To, Found: 1, Detail: "there are events, although retention has dropped these positions"})
		return nil
	})
	return err
}

const anySealSQL = `-- eventstore.anySeal
select count(*) from (` + newestSealSQL + `) s`

func (p *chainCheck) verifyKeptEvents(ctx context.Context, tx pgx.Tx, dropped *logDroppedData) error {
	for _, block := range dropped.keptBlocks() {
		if block.To <= p.Begin.To || p.Events >= maxEventsPerPage || p.Bytes >= maxBytesPerPage {
			continue
		}
		if err := p.verifyKeptBlock(ctx, tx, block); err != nil {
			return err
		}
		p.End.To = block.To
	}
	p.More = true
	return tx.QueryRow(ctx, anySealSQL).Scan(&p.Seals) // log.dropped counts as a seal only if the log has seals
}

const overwriteKeptDigestsSQL = `-- eventstore.overwriteKeptDigests
update leat.events e set data = jsonb_set(e.data, '{kept}', $2::text::jsonb) where e.position = $1`

// ImportKeptTx verifies imported events that had survived retention against the digests in their log.dropped event. On
// a mismatch it overwrites those digests with the actual ones, and the caller must either roll back or drop all hash
// chain seals.
func ImportKeptTx(ctx context.Context, tx pgx.Tx, event domain.Position) ([]domain.ChainFault, error) {
	dropped, err := readLogDroppedEvent(ctx, tx, &event)
	if err != nil {
		return nil, err
	}
	if len(dropped.Kept) == 0 {
		return nil, errors.New("the archive ends before the log.dropped event of its first files: run leat archive again")
	}
	var check chainCheck
	found, err := check.verifyBlocks(ctx, tx, dropped.keptBlocks())
	if err != nil || len(check.Faults) == 0 {
		return nil, err
	}
	data, err := json.Marshal(found)
	if err == nil {
		_, err = tx.Exec(ctx, overwriteKeptDigestsSQL, event, string(data))
	}
	return check.Faults, err
}
