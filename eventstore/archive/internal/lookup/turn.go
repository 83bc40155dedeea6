package lookup

import (
	"context"
	"errors"
	"time"

	"leat/eventstore/domain"
)

type scanContextKey struct{}

// scanKind says how a scan lets others have their turn.
type scanKind int

const (
	inCallersSteps scanKind = iota + 1
	inOneRead
)

// AsScan returns the context for reads that may take long, or follow each other for long. They leave a slot to the others, and wait
// for their turn without a time limit.
func AsScan(ctx context.Context) context.Context {
	return context.WithValue(ctx, scanContextKey{}, inCallersSteps)
}

// AsLongScan is AsScan for a single read that needs one snapshot throughout. After each step's worth of work, it lets the waiting
// reads go first, so its caller must hold nothing that they need.
func AsLongScan(ctx context.Context) context.Context {
	return context.WithValue(ctx, scanContextKey{}, inOneRead)
}

// turn is the claim of a read to the slots of a Reader.
type turn struct {
	reader  *Reader
	scan    scanKind        // 0: not a scan
	stalled <-chan struct{} // ends a wait for the slots; may be nil
	held    []semaphore

	// What the read has done in this turn.
	files  int
	events int64
}

// take waits for the slots. The caller releases the turn even after an error.
func (t *turn) take(ctx context.Context) error {
	if t.scan != 0 {
		if err := t.acquire(ctx, t.reader.scanSlots); err != nil {
			return err
		}
		return t.acquire(ctx, t.reader.readSlots)
	}
	waiting, cancel := context.WithTimeout(ctx, readerTimeout)
	defer cancel()
	err := t.acquire(waiting, t.reader.readSlots)
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		busy := domain.NewError(domain.Overloaded, "Too many requests are reading the archive; try again soon.")
		busy.RetryAfter = time.Second
		return busy
	}
	return err
}

func (t *turn) acquire(ctx context.Context, slots semaphore) error {
	err := slots.acquire(ctx, t.stalled)
	if err == nil {
		t.held = append(t.held, slots)
	}
	return err
}

func (t *turn) release() {
	for _, slots := range inOrder(t.held, true) {
		slots.release()
	}
	t.held, t.files, t.events = nil, 0, 0
}

// pace counts the files and events that the snapshot goes on to. A long scan that has done a step first waits for a new turn.
func (s *Snapshot) pace(files int, events int64) (err error) {
	t := s.turn
	if t == nil || t.scan != inOneRead {
		return nil
	}
	if t.files >= maxStepFiles || t.events >= scanStepEvents {
		s.closeCursor()
		t.release()
		err = t.take(s.ctx)
	}
	t.files += files
	t.events += events
	return err
}
