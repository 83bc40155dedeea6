package replication

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/readbudget"
	"leat/eventstore/streamlog"
	"leat/eventstore/supervise"
)

const maxPageBytes = 4 << 20

// pageResult is the result of reading a page.
type pageResult struct {
	page          streamlog.Page
	cursor        streamlog.Cursor // where the next page starts
	hubGeneration int              // the hub's generation before the read, to detect a possible failover during it
	erasureCount  int64            // the hub's before the read
	fromRing      bool             // the page is a message of the ring, which had to wait for memory
	memory        *readbudget.Hold
	err           error
}

// ensurePageRead starts reading a page that ends before an offset, unless a read is running.
func (s *Subscription) ensurePageRead(below domain.Offset) {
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
	s.page = nil // an empty slice would keep the finished page in memory
	s.mu.Lock()
	s.sending.Release()
	s.sending = nil
	result := s.prefetchedPage
	s.prefetchedPage = nil
	if result != nil {
		s.sending = result.memory
	}
	next := s.next
	s.mu.Unlock()
	if result == nil {
		return nil
	}
	s.pageReadRunning = false
	if result.err != nil {
		return result.err
	}
	if result.erasureCount != s.hub.erasureCount.Load() { // the page may have content that is erased by now
		return nil
	}
	s.page = result.page.Messages
	if result.fromRing {
		return nil
	}
	s.pageCursor = result.cursor
	if s.page[0].Offset != next { // the subscription has moved since the read began
		s.page = nil
		s.pageCursor = streamlog.Cursor{Channel: s.stream.channel, Next: next}
		return nil
	}
	s.ring.updateAndWake(func() { s.ring.recordDelivered(deliveredRowOfPage(result.page), result.hubGeneration) })
	if base := s.ring.bounds().base; s.pageCursor.Next < base && s.hub.readBudget.HasRoomToReadAhead() {
		s.ensurePageRead(base)
	}
	return nil
}

// readPageWithRetry reads a page. It retries until the database responds and has the rows.
func (s *Subscription) readPageWithRetry(ctx context.Context, c streamlog.Cursor, below domain.Offset) {
	defer s.hub.pageReads.end()
	var pause time.Duration
	for ctx.Err() == nil {
		memory, err := s.hub.readBudget.Read(ctx, s.client, readbudget.MinChunk)
		if err != nil {
			return
		}
		result := s.readInTurn(ctx, c, below, memory)
		if result.err == nil && len(result.page.Messages) > 0 {
			s.receivePage(result)
			return
		}
		memory.Release()
		switch {
		case ctx.Err() != nil:
			return
		case result.err == nil:
			pause = visibilityBackoff.Next(pause)
		case isRetryableReadError(result.err):
			pause = retryBackoff.Next(pause)
			s.hub.config.Logger.Debug("read for a subscriber", "stream", s.stream.name, "error", result.err)
		default:
			s.receivePage(&pageResult{err: result.err})
			return
		}
		supervise.Sleep(ctx, pause)
	}
}

// readInTurn reads as much as the read budget allows, and charges it.
func (s *Subscription) readInTurn(ctx context.Context, c streamlog.Cursor, below domain.Offset, memory *readbudget.Hold) *pageResult {
	result := &pageResult{cursor: c, memory: memory, erasureCount: s.hub.erasureCount.Load()}
	memory.OnReclaimed(s.markReclaimed)
	if shared, _, _ := s.ring.read(c.Next, 1); len(shared) > 0 { // Next reports an error of the ring
		result.page.Messages = shared
		result.fromRing = true
		memory.Add(sharedBatchMemory(shared))
		return result
	}
	result.hubGeneration, _ = s.hub.tailState()
	bytes := min(memory.PageBytes(), maxPageBytes)
	below = min(below, c.Next+domain.Offset(bytes/minMessageBytes))
	result.page, result.err = s.readPage(ctx, &result.cursor, below, bytes)
	memory.Add(pageMemory(result.page))
	return result
}

// isRetryableReadError reports whether the same read may succeed later.
func isRetryableReadError(err error) bool {
	e, ok := errors.AsType[*domain.Error](eventstore.FromPg(err))
	return ok && e.RetryAfter > 0
}

// readPage reads once. It returns no messages if the log table lacks them, as it may after a failover.
func (s *Subscription) readPage(ctx context.Context, c *streamlog.Cursor, below domain.Offset, bytes int) (streamlog.Page, error) {
	select {
	case <-ctx.Done():
		return streamlog.Page{}, ctx.Err()
	case s.hub.pageReadSemaphore <- struct{}{}:
	}
	defer func() { <-s.hub.pageReadSemaphore }()
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	from := c.Next
	p, err := readPage(ctx, s.hub.config.Pool, c, below, bytes)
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
func readPage(ctx context.Context, pool *pgxpool.Pool, c *streamlog.Cursor, below domain.Offset, bytes int) (streamlog.Page, error) {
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
	if s.closeCalled {
		result.memory.Release()
	} else {
		s.prefetchedPage = result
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
