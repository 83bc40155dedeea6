package history

import (
	"context"
	"time"

	"leat/eventstore/domain"
)

// PeriodToSearch is like View.Period, but includes the events that retention has kept. Without a start, it ends at the
// beginning of the log if ArchiveFollows, so that recent messages are found without the archive.
func (l *Log) PeriodToSearch(ctx context.Context, f EventsFilter) (p Period, err error) {
	f.defersArchive = true
	err = l.ReadOnPrimary(ctx, func(v *View) error {
		p, err = v.locate(ctx, f, 0, archiveAndKept)
		return err
	})
	// The previous page has sent the caller on to an archive that does not reach the log.
	if gone := AsDropped(err); gone != nil && f.namesNoStart() && l.archive != nil && gone.First == f.To+1 {
		omitted, err := l.Dropped(ctx, 0, time.Time{})
		return Period{Range: Range{gone.First, f.To}, Omitted: omitted}, err
	}
	p.High = p.end
	return p, err
}

// WholePeriodToSearch is PeriodToSearch for a search that has reached the archive. If that is optional and cannot be read, the
// result says only that ArchiveFollows, and that it is omitted.
func (l *Log) WholePeriodToSearch(ctx context.Context, f EventsFilter, optional bool) (p Period, err error) {
	err = l.ReadOnPrimary(ctx, func(v *View) error {
		if optional && v.boundary > 1 && v.optionalArchive() == nil {
			p = Period{ArchiveFollows: true, Omitted: v.Omitted()}
			return nil
		}
		p, err = v.locate(ctx, f, 0, archiveAndKept)
		return err
	})
	p.High = p.end
	return p, err
}

// TimeAt returns roughly the time of a position, or zero if that is not known.
func (v *View) TimeAt(ctx context.Context, p domain.Position) (at time.Time, err error) {
	err = v.ReadNewest(Range{p, p}, Readers{
		InDatabase: func(db *Database, _ Range) error {
			e, err := db.event(ctx, p)
			if e != nil {
				at = e.At
			}
			return err
		},
		InArchive: func(a *Archive, _ Range) error {
			at = a.Files.TimeNear(p)
			return nil
		},
	})
	return at, err
}

// ReachesArchive reports whether a period was located in the archive too.
func (p *Period) ReachesArchive() bool { return p.Low < p.boundary }

// Size says roughly how much a scan of a range reads.
type Size struct {
	Events       int64
	ArchiveBytes int64
}

// estimateEventsSQL relies on the events of a partition having its first positions. The rest is skipped when it is closed.
const estimateEventsSQL = `-- queries.estimateEvents
select coalesce(sum(greatest(0, least($2::bigint + 1, case when p.high <= $2 + 1 then p.low + c.reltuples::bigint end) - greatest($1::bigint, p.low))), 0)::bigint
from leat.partitions p
join pg_catalog.pg_class c on c.oid = p.oid
where p.high > $1
  and p.low <= $2`

// SizeOf estimates the size of a range. It leaves out an archive that cannot be read.
func (l *Log) SizeOf(ctx context.Context, r Range) (size Size, err error) {
	err = l.ReadOnPrimary(ctx, func(v *View) error {
		size = Size{}
		if v.isArchived(r.Low) {
			if a := v.optionalArchive(); a != nil {
				size.Events, size.ArchiveBytes = a.Files.Size(r.Low, min(r.High, a.End))
			}
		}
		return v.ReadCurrentState(func(db *Database) error {
			var events int64
			err := db.Pool.QueryRow(ctx, estimateEventsSQL, max(r.Low, v.boundary), r.High).Scan(&events)
			size.Events += events
			return err
		})
	})
	return size, err
}

// StepAt names a step of a long read after the time that it has reached, which may be zero.
func StepAt(name string, at time.Time) string {
	if at.IsZero() {
		return name
	}
	return name + ", now at " + at.UTC().Format("2006-01-02 15:04 MST")
}

// CheckStillRetained returns an error if retention has dropped a part of a period since it was located.
func (l *Log) CheckStillRetained(ctx context.Context, p Period) error {
	first := max(p.Low, p.start.position)
	for _, gap := range p.Gaps {
		if gap[0] <= first && first <= gap[1] {
			first = gap[1] + 1
		}
	}
	if first > p.High {
		return nil
	}
	return l.ReadOnPrimary(ctx, func(v *View) error { return v.CheckRetained(ctx, first) })
}
