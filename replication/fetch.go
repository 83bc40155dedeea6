package replication

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
	"leat/eventstore/streamlog"
	"leat/eventstore/supervise"
)

const (
	maxPageBytes = 4 << 20
	minPageBytes = 64 << 10 // minimum page size in bytes, even under memory pressure
)

// pageResult is the result of reading a page.
type pageResult struct {
	page          streamlog.Page
	cursor        streamlog.Cursor // where the next page starts
	hubGeneration int              // the hub's generation before the read, to detect a possible failover during it
	err           error
}

// ensurePageRead starts reading a page that ends before an offset, unless a read is running.
func (s *Subscription) ensurePageRead(below eventstore.Offset) {
	if !s.pageReadRunning {
		s.pageReadRunning = true
		s.startPageRead(s.pageCursor, below)
	}
}

// advancePage replaces a finished page by the page that was read meanwhile, and starts reading
// the next page.
func (s *Subscription) advancePage() error {
	if len(s.page) > 0 {
		return nil
	}
	s.mu.Lock()
	s.releasePageBytes(s.currentPageBytes)
	s.currentPageBytes = 0
	result := s.prefetchedPage
	s.prefetchedPage = nil
	next := s.next
	s.mu.Unlock()
	if result == nil {
		return nil
	}
	s.pageReadRunning = false
	if result.err != nil {
		return result.err
	}
	s.page = result.page.Messages
	s.currentPageBytes = result.page.Bytes
	s.pageCursor = result.cursor
	if s.page[0].Offset != next { // the subscription has moved since the read began
		s.page = nil
		s.pageCursor = streamlog.Cursor{Channel: s.stream.channel, Next: next}
		return nil
	}
	s.ring.updateAndWake(func() { s.ring.recordDelivered(deliveredRowOfPage(result.page), result.hubGeneration) })
	if base := s.ring.bounds().base; s.pageCursor.Next < base && s.hub.pageLimit() == maxPageBytes {
		s.ensurePageRead(base)
	}
	return nil
}

// releasePageBytes subtracts the bytes of a page that the subscription no longer holds. The caller holds mu.
func (s *Subscription) releasePageBytes(bytes int) {
	if !s.closeCalled {
		s.heldPageBytes -= bytes
		s.hub.pagesBytes.Add(-int64(bytes))
	}
}

// pageLimit returns how large a page may be now. The limit falls as subscriptions hold more
// pages.
func (h *Hub) pageLimit() int {
	left := (h.config.PagesBytes - int(h.pagesBytes.Load())) / 4
	return max(minPageBytes, min(left, maxPageBytes))
}

// readPageWithRetry reads a page. It retries until the database responds and has the rows.
func (s *Subscription) readPageWithRetry(ctx context.Context, c streamlog.Cursor, below eventstore.Offset) {
	defer s.hub.pageReads.end()
	var pause time.Duration
	for ctx.Err() == nil {
		generation, _ := s.hub.tailState()
		p, err := s.readPage(ctx, &c, below)
		if ctx.Err() != nil {
			return
		}
		switch {
		case err == nil && len(p.Messages) > 0:
			s.receivePage(&pageResult{page: p, cursor: c, hubGeneration: generation})
			return
		case err == nil:
			pause = visibilityBackoff.Next(pause)
		case isRetryableReadError(err):
			pause = retryBackoff.Next(pause)
			s.hub.config.Logger.Debug("read for a subscriber", "stream", s.stream.name, "error", err)
		default:
			s.receivePage(&pageResult{err: err})
			return
		}
		supervise.Sleep(ctx, pause)
	}
}

// isRetryableReadError reports whether the same read may succeed later.
func isRetryableReadError(err error) bool {
	e, ok := errors.AsType[*eventstore.Error](eventstore.FromPg(err))
	return ok && e.RetryAfter > 0
}

// readPage reads once. It returns no messages if the log table lacks them, as it may after a failover.
func (s *Subscription) readPage(ctx context.Context, c *streamlog.Cursor, below eventstore.Offset) (streamlog.Page, error) {
	select {
	case <-ctx.Done():
		return streamlog.Page{}, ctx.Err()
	case s.hub.pageReadSemaphore <- struct{}{}:
	}
	defer func() { <-s.hub.pageReadSemaphore }()
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	from := c.Next
	p, err := readPage(ctx, s.hub.config.Pool, c, below, s.hub.pageLimit())
	if err != nil {
		return p, err
	}
	first := p.First
	if first == nil { // There are no rows, or there is no stream.
		state, err := streamByID(ctx, s.hub.config.Pool, s.stream.name, s.stream.channel, deliveredRow{})
		if err != nil {
			return streamlog.Page{}, err
		}
		first = &state.first
	}
	if *first > from {
		return streamlog.Page{}, offsetGoneError(s.stream.name, from, s.positionAt(*first))
	}
	return p, nil
}

// readPage reads a page on any connection.
func readPage(ctx context.Context, pool *pgxpool.Pool, c *streamlog.Cursor, below eventstore.Offset, bytes int) (streamlog.Page, error) {
	conn, err := pool.Acquire(ctx)
	if err != nil {
		return streamlog.Page{}, err
	}
	defer conn.Release()
	return c.Read(ctx, conn.Conn(), below, bytes)
}

// receivePage hands the result of a page read to Subscription.Next.
func (s *Subscription) receivePage(result *pageResult) {
	s.mu.Lock()
	if !s.closeCalled {
		s.prefetchedPage = result
		s.heldPageBytes += result.page.Bytes
		s.hub.pagesBytes.Add(int64(result.page.Bytes))
	}
	s.mu.Unlock()
	signal(s.pageArrived)
}

// pageReadGroup counts the running reads, and refuses new ones after stop.
type pageReadGroup struct {
	mu      sync.Mutex
	stopped bool
	group   sync.WaitGroup
}

func (r *pageReadGroup) begin() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.stopped {
		r.group.Add(1)
	}
	return !r.stopped
}

func (r *pageReadGroup) end() { r.group.Done() }

// stop waits until all reads have ended.
func (r *pageReadGroup) stop() {
	r.mu.Lock()
	r.stopped = true
	r.mu.Unlock()
	r.group.Wait()
}
