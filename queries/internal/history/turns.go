package history

import (
	"context"

	"leat/eventstore/priority"
)

// ScanContext returns the context for a step of a scan, which waits for its turn in the connection pool. A step that has
// opened the archive does not wait: only a few can do so at once, and lookups in the archive would wait behind it.
func (v *View) ScanContext(ctx context.Context) context.Context {
	if v.archived != nil {
		return ctx
	}
	return priority.With(ctx, priority.Scan)
}

// isScanning reports whether the reader has to wait for turns, because it neither looks something up nor follows the log's end.
func (r *LogReader) isScanning() bool {
	f := &r.filter
	switch {
	case f.RoutingKey != nil, f.DedupID != "", f.From > 0 && f.From == f.To:
		return false
	case !f.Follow:
		return true
	case f.Backwards && f.Cursor == "" && !f.isSelective(): // a follower may begin with the newest events
		return false
	default:
		return r.remaining.High-r.remaining.Low > maxWindowEvents
	}
}
