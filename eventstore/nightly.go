package eventstore

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// NightlyArchive is an archive that leat archive has written more than once, at whatever interval. Retention keeps the events
// that it lacks, and an erasure keeps its selection until the next run has applied it there.
type NightlyArchive struct {
	ID       string // from the manifest, so that the archive may move
	Location string // on the host of the last run
	From, To domain.Position
	RanAt    time.Time
	Erasures int           // erasures that have yet to reach it
	Holding  time.Duration // how long only nightly archives, this one among them, have kept a partition from retention
}

// Retention confirms a hold once a minute, so an older confirmation means that it has been turned off.
const nightlyArchivesSQL = `-- eventstore.nightlyArchives
select a.id, a.location, a.archived_from, a.archived_to, a.ran_at,
       (select count(*) from leat.nightly_erasures x where x.archive = a.id),
       case when a.holding_at > clock_timestamp() - interval '10 minutes' then greatest(clock_timestamp() - a.holding_since, '0') else '0' end
from leat.nightly_archives a
order by a.location, a.id`

// NightlyArchives lists the nightly archives.
func (s *Store) NightlyArchives(ctx context.Context) ([]NightlyArchive, error) {
	rows, _ := s.pool.Query(ctx, nightlyArchivesSQL)
	archives, err := pgx.CollectRows(rows, pgx.RowToStructByPos[NightlyArchive])
	if err != nil {
		return nil, fmt.Errorf("list the nightly archives: %w", FromPg(err))
	}
	return archives, nil
}

const reportNightlyArchiveSQL = `-- eventstore.reportNightlyArchive
insert into leat.nightly_archives as a (id, location, archived_from, archived_to) values ($1, $2, $3, $4)
on conflict (id) do update
set location = excluded.location, archived_from = excluded.archived_from, archived_to = excluded.archived_to, ran_at = excluded.ran_at,
    holding_at = case when excluded.archived_to <= a.archived_to then a.holding_at end`

// ReportNightlyArchive records the ID, the location and the range of a nightly archive. The range may shrink, as when the
// archive was put back from a backup.
func (s *Store) ReportNightlyArchive(ctx context.Context, a NightlyArchive) error {
	if _, err := s.pool.Exec(ctx, reportNightlyArchiveSQL, a.ID, a.Location, a.From, a.To); err != nil {
		return fmt.Errorf("record a nightly archive: %w", FromPg(err))
	}
	return nil
}

const forgetNightlyArchiveSQL = `-- eventstore.forgetNightlyArchive
delete from leat.nightly_archives a where a.id = $1
returning a.id, a.location, a.archived_from, a.archived_to, a.ran_at, (select count(*) from leat.nightly_erasures x where x.archive = a.id), '0'::interval`

// ForgetNightlyArchive gives up a nightly archive, with the erasures that have yet to reach it, and returns its last state. It
// returns NotFound for an unknown ID.
func (s *Store) ForgetNightlyArchive(ctx context.Context, id string) (NightlyArchive, error) {
	rows, _ := s.pool.Query(ctx, forgetNightlyArchiveSQL, id)
	forgotten, err := pgx.CollectRows(rows, pgx.RowToStructByPos[NightlyArchive])
	if err != nil {
		return NightlyArchive{}, fmt.Errorf("give up a nightly archive: %w", FromPg(err))
	} else if len(forgotten) == 0 {
		return NightlyArchive{}, domain.NewError(domain.NotFound, "There is no nightly archive with the ID %q.", id)
	}
	return forgotten[0], nil
}

// NightlyErasure is an erasure that has yet to reach a nightly archive. Package archive reads its JSON fields.
type NightlyErasure struct {
	ID        int64
	Selection json.RawMessage
	End       domain.Position // later messages stay
	Reason    string
	Due       bool      // false while the erasure is still running in the log
	DueAt     time.Time // when it finished there, or will count as interrupted
	Selected  []domain.MessageID
	Residues  json.RawMessage
}

// ErasureProgress says how far a run has come with a NightlyErasure.
type ErasureProgress struct {
	ID   int64
	Done bool
	// What the next run needs if this one is interrupted, because the selection no longer finds it in a rewritten file.
	Selected []domain.MessageID
	Residues json.RawMessage
}

const (
	finishNightlyErasureSQL = `-- eventstore.finishNightlyErasure
delete from leat.nightly_erasures x where x.archive = $1 and x.id = $2`

	saveNightlyErasureSQL = `-- eventstore.saveNightlyErasure
update leat.nightly_erasures x
set selected = array(select distinct unnest(x.selected || $3::bigint[])), residues = nullif($4::text, '')::json
where x.archive = $1 and x.id = $2`

	nightlyErasuresSQL = `-- eventstore.nightlyErasures
select x.id, x.selection, x.last_position, x.reason, leat_core.erasure_is_due(x.due_at), x.due_at, x.selected, x.residues
from leat.nightly_erasures x
where x.archive = $1
order by x.id`
)

// AdvanceNightlyErasures records the progress of erasures in a nightly archive, and returns those that remain. It deletes the
// selections of those that are done.
func (s *Store) AdvanceNightlyErasures(ctx context.Context, archive string, progress []ErasureProgress) (pending []NightlyErasure, err error) {
	batch := &pgx.Batch{}
	for _, p := range progress {
		if p.Done {
			batch.Queue(finishNightlyErasureSQL, archive, p.ID)
		} else {
			batch.Queue(saveNightlyErasureSQL, archive, p.ID, p.Selected, string(p.Residues))
		}
	}
	batch.Queue(nightlyErasuresSQL, archive).Query(func(rows pgx.Rows) (err error) {
		pending, err = pgx.CollectRows(rows, pgx.RowToStructByPos[NightlyErasure])
		return err
	})
	if err := s.pool.SendBatch(ctx, batch).Close(); err != nil {
		return nil, fmt.Errorf("advance the erasures of a nightly archive: %w", FromPg(err))
	}
	return pending, nil
}

const noteHoldingArchivesSQL = `-- eventstore.noteHoldingArchives
update leat.nightly_archives a set holding_since = $2, holding_at = clock_timestamp() where a.archived_to < $1::bigint - 1`

// noteHoldingArchives records, for the alert, since when nothing but nightly archives has kept the partition that goes next.
func (r *Retention) noteHoldingArchives(ctx context.Context, state *logState) error {
	p := state.oldestComplete()
	if p == nil || !pinnedBy(p, "archive") {
		return nil
	}
	for _, pin := range p.Pins {
		// Retention renews the checkpoint when it needs to. Without a continuous archive, the next run ends "unarchived" too.
		if pin.Blocks() && pin.What != "archive" && pin.What != "checkpoint" && (pin.What != "unarchived" || state.archivedTo != nil) {
			return nil
		}
	}
	age, known := state.ageFrom(p)
	if !known {
		return nil
	}
	if _, err := r.Store.pool.Exec(ctx, noteHoldingArchivesSQL, p.High, state.now.Add(r.Age-age)); err != nil {
		return fmt.Errorf("note the archives for which retention waits: %w", FromPg(err))
	}
	return nil
}

// ageFrom returns the age of the last event in a partition. An empty one has none, but keeps the later partitions too, so it
// takes the age of the next that has events.
func (s *logState) ageFrom(p *domain.LogPartition) (age time.Duration, known bool) {
	for i := range s.Partitions {
		if later := &s.Partitions[i]; later.Low >= p.Low && later.LastAt != nil {
			return s.ageOf(later), later.Settled
		}
	}
	return 0, false
}
