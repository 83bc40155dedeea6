package eventstore

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// In schema format 1, the hash chain covered payloads and headers directly rather than their digests, and some event
// kinds had other names. Its seals are still verified that way, so that a digest saved back then still proves the
// events. That becomes impossible for a block of events once one of them is erased. So before the first erasure, all
// intact blocks are rehashed in the current form, and log.resealed events record the new digests.

const format1EndSQL = `-- eventstore.format1End
select coalesce(max(f.last_position), 0) from leat.format1_log f`

// addFormat1 adds an event to the block as format 1 did.
func (b *blockHasher) addFormat1(row [][]byte) {
	old := [columnCount][]byte(row)
	if rest, renamed := bytes.CutPrefix(row[kindColumn], []byte("republish.")); renamed {
		old[kindColumn] = append([]byte("replay."), rest...)
	} else if bytes.HasPrefix(jsonbText(row[dataColumn]), []byte(`{"to":`)) {
		// Format 1 hashed a redrive as message.recovered. Swap the two kinds rather than merge them, so that tampering
		// that turns one into the other still changes the digest.
		switch domain.Kind(row[kindColumn]) {
		case MessageRedriven:
			old[kindColumn] = []byte(MessageRecovered)
		case MessageRecovered:
			old[kindColumn] = []byte(MessageRedriven)
		}
	}
	b.add(old[:], contentDigests{payload: row[payloadColumn], headers: row[headersColumn]})
}

// resealedData is the data of a log.resealed event.
type resealedData struct {
	Seal   domain.Position `json:"seal"` // the last log.sealed event that it covers
	Blocks []domain.Block  `json:"blocks"`
}

const resealedBlockSQL = `-- eventstore.resealedBlock
select b.block
from leat_core.walk($q$
    select e.data
    from leat.events e
    where e.channel_id is null and e.message_ids is not null and e.position >= $1 and e.position < $2
      and e.kind = 'log.resealed' and (e.data ->> 'seal')::bigint >= $3
    order by e.channel_id, e.position
    limit 1
$q$, leat_core.parts($1, null, '{log.resealed}'), $2::bigint, 1) e (data jsonb)
cross join lateral jsonb_array_elements(e.data -> 'blocks') b (block)
where (b.block ->> 'to')::bigint = $3`

// markFormat1 marks the hash chain blocks that must be verified with the hashing of format 1. If such a block contains
// an erased message, it uses the newer digest from its log.resealed event instead.
func markFormat1(ctx context.Context, tx pgx.Tx, blocks []sealedBlock, erased erasedMessages) error {
	var end domain.Position
	if err := tx.QueryRow(ctx, format1EndSQL).Scan(&end); err != nil {
		return err
	}
	for i := range blocks {
		b := &blocks[i]
		if b.format1 = b.sealPosition <= end; !b.format1 || !erased.anyInRange(b.from, b.To) {
			continue
		}
		var current domain.Block
		switch err := tx.QueryRow(ctx, resealedBlockSQL, end, b.sealPosition, b.To).Scan(&current); {
		case err == nil:
			b.format1 = false
			b.Digest = current.Digest
		case !errors.Is(err, pgx.ErrNoRows):
			return err
		}
	}
	return nil
}

func (all erasedMessages) anyInRange(from, to domain.Position) bool {
	for position := range all {
		if position >= from && position <= to {
			return true
		}
	}
	return false
}

// PrepareErasure makes sure that the chain still verifies after messages are erased. Its first
// call on a log with seals of format 1 reads the events of those seals; it resumes after an error.
func (s *Store) PrepareErasure(ctx context.Context) error {
	var more bool
	if err := s.pool.QueryRow(ctx, `select exists (select from leat.format1_log)`).Scan(&more); err != nil {
		return FromPg(err)
	}
	for more {
		err := s.withIndexScans(ctx, func(tx pgx.Tx) (err error) {
			more, err = resealTx(ctx, tx)
			return err
		})
		if err != nil {
			return fmt.Errorf("reseal the log of format 1: %w", FromPg(err))
		}
	}
	return nil
}

const sealsToRehashSQL = `-- eventstore.sealsToRehash
select e.data, e.position
from leat.events e
where exists (select from leat.format1_log)
  and e.channel_id is null and e.message_ids is not null and e.kind = 'log.sealed'
  and e.position <= (select f.last_position from leat.format1_log f)
  and e.position > coalesce((
      select (r.data ->> 'seal')::bigint
      from leat.events r
      where r.channel_id is null and r.message_ids is not null and r.kind = 'log.resealed' and r.data ? 'seal'
      order by r.channel_id desc, r.position desc
      limit 1), 0)
order by e.channel_id, e.position
limit 16`

const appendResealedSQL = `-- eventstore.appendResealed
select leat_core.append('log.resealed', null, 'leat', '{}', $1)`

// resealTx rehashes the next batch of format 1 hash chain seals, and records the new digests in a log.resealed event.
// It reports whether there were any such seals. If two sessions do this at once, the first event wins.
func resealTx(ctx context.Context, tx pgx.Tx) (bool, error) {
	rows, err := tx.Query(ctx, sealsToRehashSQL)
	if err != nil {
		return false, err
	}
	seals, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (s domain.Seal, err error) {
		err = row.Scan(&s, &s.Position)
		return s, err
	})
	if err != nil || len(seals) == 0 {
		return false, err
	}
	event := resealedData{Seal: seals[len(seals)-1].Position, Blocks: []domain.Block{}}
	for _, block := range blocksOf(seals) {
		var old, current blockHasher
		err := readRange(ctx, tx, block.from-1, block.To, 0, func(row [][]byte) error {
			old.addFormat1(row)
			current.add(row, contentDigestsOf(row))
			return nil
		})
		if err != nil {
			return false, err
		}
		if old.finishBlock(block.To) == block.Block { // a tampered block is not resealed, so it keeps failing verification
			event.Blocks = append(event.Blocks, current.finishBlock(block.To))
		}
	}
	data, err := json.Marshal(event)
	if err == nil {
		_, err = tx.Exec(ctx, appendResealedSQL, string(data))
	}
	return true, err
}
