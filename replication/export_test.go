package replication

import (
	"context"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/domain"
	"leat/eventstore/streamlog"
)

// Statements returns all SQL statements of the package.
func Statements() []string {
	return append(pointStatements(), cursorsSQL, alignPointSQL, announceWaitSQL, pointWaitCountSQL, publicationStateSQL, makePublicationSQL, blockingTransactionSQL, snapshotSQL, serverStartSQL, userTimeoutSQL, findStartSQL, streamStatesSQL, lastInvalidationsSQL)
}

// ReadPages reads a stream from the table, and returns the number of pages.
func ReadPages(
	ctx context.Context, pool *pgxpool.Pool, channel domain.ChannelID, from, below domain.Offset, span int64, bytes int,
) (messages []*domain.StreamMessage, pages int, err error) {
	c := streamlog.Cursor{Channel: channel, Next: from, Span: span}
	for c.Next < below {
		p, err := readPage(ctx, pool, &c, below, bytes)
		if err != nil || len(p.Messages) == 0 {
			return messages, pages, err
		}
		pages++
		messages = append(messages, p.Messages...)
	}
	return messages, pages, nil
}

// Held returns the memory of a hub's rings and pages, in bytes.
func (h *Hub) Held() (rings, pages int64) { return h.ringsBytes.Load(), int64(h.readBudget.Used()) }

// Poll polls the state of a stream once, as Run does every second.
func (h *Hub) Poll(ctx context.Context, channel domain.ChannelID) error {
	return h.pollStreams(ctx, []int32{int32(channel)})
}

// CheckSameServer runs checkSameServer on a connection of each pool.
func CheckSameServer(ctx context.Context, a, b *pgxpool.Pool) error {
	return a.AcquireFunc(ctx, func(first *pgxpool.Conn) error {
		return b.AcquireFunc(ctx, func(second *pgxpool.Conn) error {
			return checkSameServer(ctx, first.Conn().PgConn(), second.Conn().PgConn())
		})
	})
}

// CloseTimeout exports closeTimeout.
const CloseTimeout = closeTimeout
