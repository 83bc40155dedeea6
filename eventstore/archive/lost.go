package archive

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
	"leat/eventstore/archive/internal/erase"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/domain"
	"leat/eventstore/progress"
	"leat/eventstore/wire"
)

// Lost holds the erasures and the changes of access that a log's continuous archives record, and that the log lacks because
// its database was restored from an earlier backup.
type Lost struct {
	Messages  []domain.MessageID // erased messages whose content the log has, in order
	Schedules []string           // schedules whose message was erased, and that publish it again
	Access    []wire.Event       // the events that may have taken access away, in order
	Archives  []Consulted
	Failures  []error // why there may be more
}

// Consulted is an archive that FindLost has read.
type Consulted struct {
	Location string
	Until    time.Time // the archive knows of nothing later

	first, last domain.Position // the range that it has completely
	diverges    bool            // it has events that the log lacks
	inherited   bool            // another database has begun it
}

var accessKinds = []domain.Kind{
	eventstore.UserCreated, eventstore.UserAltered, eventstore.UserDeleted, eventstore.UserLoggedOut,
	eventstore.TokenRevoked, eventstore.VHostDeclared, eventstore.VHostDeleted,
}

const lostSearchSQL = `-- archive.lostSearch
select coalesce(leat.log_id(), ''),
       coalesce(h.copy_id::text, ''),
       coalesce(h.lost_after, h.restored_after, 0),
       coalesce((select b.first_position - 1 from leat.log_begin b), 0),
       array_remove(array[nullif($1, ''), a.location] || case when h.copied is not null or a.singleton then h.former_archives end, null),
       array_remove(h.former_archives || case when a.archived_to > 0 then a.location end, null)
from (select) one
left join leat.home h on true
left join leat.archiver a on true`

// lostSearch is one call of FindLost.
type lostSearch struct {
	Lost
	pool          *pgxpool.Pool
	logID         domain.LogID
	copyID        string
	restoredAfter domain.Position // the last event that survived the restore; 0 without one
	dropped       domain.Position // retention has dropped the log up to here
}

// FindLost compares a log with the calling broker's archive, which may be "", and with those that its database remembers. A
// broker may have been given a new location, which knows nothing from before the restore, or the archive of a later branch
// of the log. It changes nothing, and reports an archive that it cannot read in Failures.
func FindLost(ctx context.Context, pool *pgxpool.Pool, location string) (Lost, error) {
	s := &lostSearch{pool: pool}
	var locations, filled, missing []string
	if err := pool.QueryRow(ctx, lostSearchSQL, location).Scan(&s.logID, &s.copyID, &s.restoredAfter, &s.dropped, &locations, &filled); err != nil {
		return Lost{}, fmt.Errorf("look for the archives of the log: %w", eventstore.FromPg(err))
	}
	for _, location := range sortedSet(locations) {
		progress.Report(ctx, progress.Step{Name: "reading the archive"})
		switch exists, err := s.read(ctx, location); {
		case ctx.Err() != nil:
			return Lost{}, ctx.Err()
		case err != nil:
			s.Failures = append(s.Failures, fmt.Errorf("%s: %w", location, err))
		case !exists && slices.Contains(filled, location):
			missing = append(missing, location)
		}
	}
	if !slices.ContainsFunc(s.Archives, func(a Consulted) bool { return a.inherited }) { // otherwise they were moved, or replaced by it
		for _, location := range missing {
			s.Failures = append(s.Failures, fmt.Errorf("there is no archive in %s", location))
		}
	}
	s.reportGaps()
	s.Messages = sortedSet(s.Messages)
	s.Schedules = sortedSet(s.Schedules)
	slices.SortStableFunc(s.Access, func(a, b wire.Event) int { return cmp.Compare(a.Position, b.Position) })
	return s.Lost, nil
}

func sortedSet[T cmp.Ordered](list []T) []T {
	slices.Sort(list)
	return slices.Compact(list)
}

// reportGaps adds a failure for each archive that begins after the backup, if no other one has the events in between.
func (s *lostSearch) reportGaps() {
	slices.SortStableFunc(s.Archives, func(a, b Consulted) int { return cmp.Compare(a.first, b.first) })
	covered := s.restoredAfter
	for _, a := range s.Archives {
		if !a.diverges || s.restoredAfter == 0 {
			continue
		}
		if a.first > covered+1 {
			s.Failures = append(s.Failures, fmt.Errorf("%s begins at position %d, and no archive has what came between %d and that", a.Location, a.first, covered))
		}
		covered = max(covered, a.last)
	}
}

// read adds what one archive records. After ArchiveDamaged, that is what its intact files record.
func (s *lostSearch) read(ctx context.Context, location string) (exists bool, err error) {
	r, err := NewReader(ctx, location)
	if err != nil {
		return false, err
	}
	if err := r.ReadOptional(ctx, func(*Snapshot) error { return nil }); err != nil {
		return false, err
	}
	m := r.reader.Current()
	if len(m.Files) == 0 {
		return false, nil
	}
	shared, err := s.sharedTo(ctx, m.Files)
	if err == nil && shared == 0 { // no digest proves that it is an archive of this log
		var id domain.LogID
		if id, err = r.LogID(ctx); err == nil && id != "" && id != s.logID {
			err = fmt.Errorf("it is the archive of another log, %s", id)
		}
	}
	if err != nil {
		return true, err
	}
	shared = max(shared, min(s.dropped, cmp.Or(s.restoredAfter, s.dropped))) // retention may have passed the restore since
	found := Consulted{
		Location: location, first: m.CompleteFrom(), last: m.Last(), diverges: m.Last() > shared,
		inherited: m.Owner.Database != s.copyID || m.Owner.TakenAt > 0,
	}
	skipping, skipped := SkipDamaged(ctx)
	err = r.ReadOptional(skipping, func(archived *Snapshot) (err error) {
		if err := s.addAccessEvents(ctx, archived, shared); err != nil {
			return err
		}
		if err := s.addErasures(ctx, archived, r.reader.Current(), shared); err != nil {
			return err
		}
		_, found.Until, err = archived.End()
		return err
	})
	if err == nil {
		s.Archives = append(s.Archives, found)
	}
	return true, cmp.Or(err, skipped())
}

const hasDigestSQL = `-- archive.hasDigest
select coalesce(leat_core.digest_at($1) = $2, false)`

// sharedTo returns the end of the last file at which the archive and the log have the same digest, and so the same events. It
// is 0 if the log has no such seal. Positions prove nothing, because a restore may have been noticed only after they were reused.
func (s *lostSearch) sharedTo(ctx context.Context, files []layout.File) (shared domain.Position, err error) {
	for len(files) > 0 {
		middle := len(files) / 2
		f := &files[middle]
		same := f.To <= s.dropped || f.Kept()
		if !same {
			if err := s.pool.QueryRow(ctx, hasDigestSQL, f.To, f.Digest.String()).Scan(&same); err != nil {
				return 0, eventstore.FromPg(err)
			} else if same {
				shared = f.To
			}
		}
		if same {
			files = files[middle+1:]
		} else {
			files = files[:middle]
		}
	}
	return shared, nil
}

// lackingEventsSQL returns those of some events that the log has lost. Before the log's beginning, it knows that only of the
// positions that the restore has skipped.
const lackingEventsSQL = `-- archive.lackingEvents
select x.position
from unnest($1::bigint[], $2::timestamptz[]) x (position, at)
where not exists (select from leat_core.event(x.position) e where e.at = x.at)
  and (not exists (select from leat.log_begin b where b.first_position > x.position)
      or exists (select from leat.home h where x.position between coalesce(h.lost_after, h.restored_after) + 1 and h.restored))`

// addAccessEvents adds the changes of access after a position that the log lacks. It may have some of them, because a backup
// falls into the middle of a file.
func (s *lostSearch) addAccessEvents(ctx context.Context, archived *Snapshot, after domain.Position) error {
	var (
		events    = map[domain.Position]*wire.Event{}
		positions []domain.Position
		times     []time.Time
	)
	err := archived.Scan(&Query{Kinds: accessKinds}, after+1, archived.Last, false, func(e *wire.Event) (bool, error) {
		if slices.Contains(accessKinds, domain.Kind(e.Kind)) {
			events[e.Position] = e
			positions = append(positions, e.Position)
			times = append(times, e.At)
		}
		return true, nil
	})
	if err != nil {
		return err
	}
	rows, _ := s.pool.Query(ctx, lackingEventsSQL, positions, times)
	lacking, err := pgx.CollectRows(rows, pgx.RowTo[domain.Position])
	for _, p := range lacking {
		s.Access = append(s.Access, *events[p])
	}
	return eventstore.FromPg(err)
}

// unerasedEventsSQL returns those of some events that are messages with their payload or routing key, or that declare a
// schedule as it is now.
const unerasedEventsSQL = `-- archive.unerasedEvents
select e.position, e.at, coalesce(d.name, '')
from unnest($1::bigint[]) x (position)
cross join lateral leat_core.event(x.position) e
left join leat.schedules d on e.kind = 'schedule.declared' and d.name = e.data ->> 'schedule'
    and d.declared_at = coalesce((e.data ->> 'declared_at')::timestamptz, e.at)
where d.name is not null or e.kind = 'message.published' and (e.payload is not null or e.routing_key <> '')
order by e.position`

const unerasedEventsPerQuery = 10_000

// addErasures adds what the erasures after the position shared have erased, and the log still has. Beyond that position, the
// log may have another event than the archive, so their times have to agree.
func (s *lostSearch) addErasures(ctx context.Context, archived *Snapshot, m *layout.Manifest, shared domain.Position) error {
	changed, err := erase.ChangedAfter(archived, m, shared)
	if err != nil {
		return err
	}
	for positions := range slices.Chunk(changed, unerasedEventsPerQuery) {
		rows, _ := s.pool.Query(ctx, unerasedEventsSQL, positions)
		unerased, err := pgx.CollectRows(rows, pgx.RowToStructByPos[struct {
			Position domain.Position
			At       time.Time
			Schedule string
		}])
		if err != nil {
			return eventstore.FromPg(err)
		}
		for _, own := range unerased {
			if own.Position > shared {
				if e, err := archived.Event(own.Position); err != nil {
					return err
				} else if e == nil || !e.At.Equal(own.At) {
					continue
				}
			}
			if own.Schedule != "" {
				s.Schedules = append(s.Schedules, own.Schedule)
			} else {
				s.Messages = append(s.Messages, domain.MessageID(own.Position))
			}
		}
	}
	return nil
}
