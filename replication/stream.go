package replication

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// streamState describes a stream as it is in the table.
type streamState struct {
	channel              domain.ChannelID
	name                 string
	kind                 string
	epoch                domain.Position
	deleted              bool
	first                domain.Offset
	end                  domain.Offset
	successorEpoch       domain.Position // epoch of a new stream that has reused this stream's name, or 0
	successorFirstOffset domain.Offset   // first offset of the new stream that has reused the name
	hasDeliveredRow      bool            // the log still has the last delivered row (the mark)
	closed               bool            // there will be no messages after end
}

// goneError returns why the stream cannot be read any more, or nil.
func (s *streamState) goneError() *domain.Error {
	switch {
	case !s.deleted:
		return nil
	case s.successorEpoch == 0:
		return streamNotFoundError(s.name)
	default:
		return epochChangedError(s.name, domain.StreamPosition{Epoch: s.successorEpoch, Offset: s.successorFirstOffset})
	}
}

func streamNotFoundError(name string) *domain.Error {
	return domain.NewError(domain.ChannelNotFound, "There is no stream %.300q.", name)
}

func epochChangedError(name string, resume domain.StreamPosition) *domain.Error {
	e := domain.NewError(domain.EpochChanged,
		"The stream %q was deleted and declared again: its offsets belong to other messages now.", name)
	e.Resume = &resume
	return e
}

func offsetGoneError(name string, n domain.Offset, resume domain.StreamPosition) *domain.Error {
	e := domain.NewError(domain.OffsetGone,
		"The stream %q keeps messages from offset %d on; %d was trimmed.", name, resume.Offset, n)
	e.Resume = &resume
	return e
}

func streamClosedError(name string, end domain.StreamPosition) *domain.Error {
	e := domain.NewError(domain.StreamIsClosed, "The stream %q is closed: it ends at offset %d.", name, end.Offset)
	e.Resume = &end
	return e
}

const streamStatesSQL = `-- replication.streamStates
select c.id,
       c.name,
       c.kind,
       leat_core.epoch_of(c.id, c.epoch),
       c.deleted_at is not null,
       coalesce(s.first_offset, 0),
       coalesce(h.next_offset, 0),
       coalesce(leat_core.epoch_of(n.id, n.epoch), 0),
       coalesce(ns.first_offset, 0),
       u.position is null or exists (
           select
           from leat_core.event(u.position) e
           where e.channel_id = u.id
             and e.stream_offset = u.row
             and e.at = u.at),
       coalesce(h.closed, false)
from unnest($1::integer[], $2::bigint[], $3::bigint[], $4::timestamptz[]) u (id, position, row, at)
join leat.channels c on c.id = u.id
left join leat.streams s on s.channel_id = c.id
left join lateral (
    select h.next_offset, h.closed
    from leat.stream_heads h
    where h.channel_id = c.id
    order by h.next_offset desc
    limit 1
) h on true
left join leat.channels n on n.name = c.name and n.deleted_at is null and n.kind = 'stream' and c.deleted_at is not null
left join leat.streams ns on ns.channel_id = n.id`

// streamStates queries streams by id, and checks whether the log still has their last delivered rows.
func streamStates(ctx context.Context, pool *pgxpool.Pool, channels []int32, marks []deliveredRow) ([]streamState, error) {
	var positions, rowsAt []*int64
	var times []*time.Time
	for _, m := range marks {
		if m.position == 0 {
			positions = append(positions, nil)
			rowsAt = append(rowsAt, nil)
			times = append(times, nil)
			continue
		}
		positions = append(positions, new(int64(m.position)))
		rowsAt = append(rowsAt, new(int64(m.rowStartOffset)))
		times = append(times, new(m.at))
	}
	rows, err := pool.Query(ctx, streamStatesSQL, channels, positions, rowsAt, times)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (s streamState, err error) {
		err = row.Scan(&s.channel, &s.name, &s.kind, &s.epoch, &s.deleted, &s.first, &s.end, &s.successorEpoch, &s.successorFirstOffset, &s.hasDeliveredRow, &s.closed)
		return s, err
	})
}

// streamByID queries a stream's current state. It returns an error if the stream does not exist or can no longer be
// read.
func streamByID(ctx context.Context, pool *pgxpool.Pool, name string, channel domain.ChannelID, of deliveredRow) (s streamState, err error) {
	states, err := streamStates(ctx, pool, []int32{int32(channel)}, []deliveredRow{of})
	switch {
	case err != nil:
		return s, err
	case len(states) == 0:
		return s, streamNotFoundError(name)
	}
	s = states[0]
	if gone := s.goneError(); gone != nil {
		return s, gone
	}
	if s.kind != spec.Stream {
		e := domain.NewError(domain.ChannelNotFound, "There is no stream %q: it is a channel of kind %s.", name, s.kind)
		e.Subcode = domain.SubcodeWrongKind
		return s, e
	}
	return s, nil
}
