package queries

import (
	"context"
	"encoding/json"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/streamlog"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// StreamFilter selects messages of a stream.
type StreamFilter struct {
	Start   domain.Start
	Pattern eventstore.Pattern // routing key pattern
	Limit   int                // 1 to MaxLimit; 0 is DefaultLimit
}

// StreamPage is a page of a stream.
type StreamPage struct {
	Epoch    domain.Position
	First    domain.Offset // first offset in the stream
	End      domain.Offset // offset of the next message that will be published
	Messages []*domain.StreamMessage
	// Next is where the next page begins. The page may be empty although later messages
	// match the pattern: read on until End.
	Next domain.Offset

	Audited bool // the stream's policy asks for this read to be recorded, with commands.Broker.NoteRead
}

const streamSQL = `-- queries.stream
select f.channel_id,
       f.epoch,
       f.first_offset,
       f.end_offset,
       f.next_offset,
       f.audited
from leat_core.find_start($1, $2, $3, $4, nullif($5::bigint, 0)) f`

// streamBounds is a stream with its bounds, and the offset where reading begins.
type streamBounds struct {
	id       domain.ChannelID
	epoch    domain.Position
	first    domain.Offset
	end      domain.Offset
	readFrom domain.Offset
	audited  bool
}

// StreamMessages reads a page of a stream. If it cannot begin at Start, the error is
// epoch_changed, offset_gone or offset_ahead, and says where to continue.
func (q *Queries) StreamMessages(ctx context.Context, name string, f StreamFilter) (page StreamPage, err error) {
	limit, err := request.CheckLimit(f.Limit)
	if err != nil {
		return page, err
	}
	// Use one connection, so that a failover cannot come between looking up the stream's epoch and reading its
	// messages.
	err = q.pool.AcquireFunc(ctx, func(conn *pgxpool.Conn) error {
		s, err := findStream(ctx, conn, name, f.Start)
		if err != nil {
			return err
		}
		page = StreamPage{Epoch: s.epoch, First: s.first, End: s.end, Next: s.readFrom, Audited: s.audited}
		if err := page.fill(ctx, conn.Conn(), s, f.Pattern, limit); err != nil || page.Next > s.readFrom || s.readFrom == s.end {
			return err
		}
		// The read made no progress. Look the stream up again, to return offset_gone if retention has just removed the
		// message. Otherwise the log lacks it, and the caller is told to retry.
		if _, err := findStream(ctx, conn, name, domain.Start{Kind: domain.StartOffset, Offset: s.readFrom, Epoch: s.epoch}); err != nil {
			return err
		}
		e := domain.NewError(domain.Busy, "The message at offset %d of stream %q cannot be read now; try again soon.", s.readFrom, name)
		e.RetryAfter = time.Second
		return e
	})
	return page, stmt.Wrap(err, "read stream %q", name)
}

// fill reads until the page is full. With a pattern, it searches MaxLimit messages.
func (p *StreamPage) fill(ctx context.Context, conn *pgx.Conn, s streamBounds, pattern eventstore.Pattern, limit int) error {
	look := limit
	if !pattern.IsZero() {
		look = MaxLimit
	}
	cursor := streamlog.Cursor{Channel: s.id, Next: s.readFrom}
	below := min(s.end, s.readFrom+domain.Offset(look))
	for room := request.PageBytes(ctx); cursor.Next < below && room > 0 && len(p.Messages) < limit; {
		read, err := cursor.Read(ctx, conn, below, room)
		if err != nil || len(read.Messages) == 0 {
			return err
		}
		for _, m := range read.Messages {
			room -= len(m.Payload) + len(m.Headers)
			if m.Headers == nil {
				m.Headers = json.RawMessage("{}")
			}
		}
		p.addMatching(read.Messages, pattern, limit)
	}
	return nil
}

// addMatching adds messages that match the pattern, up to the limit.
func (p *StreamPage) addMatching(messages []*domain.StreamMessage, pattern eventstore.Pattern, limit int) {
	for _, m := range messages {
		if len(p.Messages) == limit {
			return
		}
		p.Next = m.Offset + 1
		if pattern.Match(m.RoutingKey) {
			p.Messages = append(p.Messages, m)
		}
	}
}

// startKinds maps each StartKind to the kind argument of leat_core.find_start.
var startKinds = map[domain.StartKind]string{
	domain.StartLatest:   "latest",
	domain.StartEarliest: "earliest",
	domain.StartOffset:   "offset",
	domain.StartTime:     "time",
}

func findStream(ctx context.Context, tx stmt.Querier, name string, start domain.Start) (streamBounds, error) {
	if request.CheckText("stream", name) != nil {
		return streamBounds{}, request.ChannelNotFound(name)
	}
	rows, err := tx.Query(ctx, streamSQL, name, startKinds[start.Kind], start.Offset, start.Time, start.Epoch)
	if err != nil {
		return streamBounds{}, err
	}
	return pgx.CollectExactlyOneRow(rows, func(row pgx.CollectableRow) (s streamBounds, err error) {
		err = row.Scan(&s.id, &s.epoch, &s.first, &s.end, &s.readFrom, &s.audited)
		return s, err
	})
}
