package archive

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/erasure"
)

// ErasingSource is a Source that can erase data in the log that was found only through the archive.
type ErasingSource interface {
	Source
	// Erase erases messages, which the log may have dropped, and the remaining state of keys that have no messages
	// left.
	Erase(ctx context.Context, actor, reason string, ids []eventstore.MessageID, keys []erasure.Key) error
}

// request is an erasure that has yet to reach the archive.
type request struct {
	ID            int64
	Selection     Selection
	Last          eventstore.Position // messages after this position are not erased
	Actor, Reason string
	Due           bool      // false while the erasure is still running in the log
	DueAt         time.Time // when the erasure finished in the log; zero if unknown
	// Selected lists the messages that the erasure in the log matched in the range that retention has compacted or
	// dropped. A search may no longer find them, because their archive files may lose the key and headers before this
	// request is planned.
	Selected []eventstore.MessageID
	Residues []erasure.Residue // the keys, offsets and producers of the messages, for the same reason

	plan    *ErasurePlan
	planned []eventstore.MessageID // the messages to erase, in ascending order
	left    Leftovers
	damage  error                       // the damaged files that may hold something to erase
	save    func(context.Context) error // stores Selected and Residues for the next attempt; may be nil
}

const requestsSQL = `-- archive.requests
select x.id, x.selection, x.last_position, x.actor, x.reason, x.due_at <= clock_timestamp(), x.due_at, x.selected, x.residues
from leat.archive_erasures x
order by x.id`

const saveRequestSQL = `-- archive.saveRequest
update leat.archive_erasures set selected = array(select distinct unnest(selected || $2::bigint[])), residues = $3 where id = $1`

func (f *Follower) requests(ctx context.Context) ([]*request, error) {
	rows, _ := f.pool.Query(ctx, requestsSQL)
	requests, err := pgx.CollectRows(rows, pgx.RowToAddrOfStructByPos[request])
	for _, r := range requests {
		r.save = func(ctx context.Context) error {
			_, err := f.pool.Exec(ctx, saveRequestSQL, r.ID, orZero(r.plan).selected, r.Residues)
			return eventstore.FromPg(err)
		}
	}
	return requests, eventstore.FromPg(err)
}

// eraseRequested carries out erasures, and returns the ids of those that are complete in all files. There may be some despite an error.
func (m *Manifest) eraseRequested(ctx context.Context, from ErasingSource, dir storage.Store, requests []*request) (done []int64, err error) {
	if len(requests) == 0 {
		return nil, nil
	}
	w := m.session(from, dir)
	defer w.close()
	finished, err := w.carryOut(ctx, from, requests)
	for _, r := range finished {
		done = append(done, r.ID)
	}
	return done, err
}
