// Package quiet lets the broker skip its periodic scans while the log is idle.
package quiet

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	// maxScanInterval is the longest time between scans. It catches changes that bypass the log, such as a manual edit of a
	// table.
	maxScanInterval = 10 * time.Second
	// maxCheapScanItems is the number of items up to which scanning is as cheap as checking whether the log has changed.
	maxCheapScanItems = 8
)

// Scan remembers how much of the log a periodic scan has covered. The zero value has covered nothing.
// It is not safe for concurrent use.
type Scan struct {
	scannedTo     int64     // position up to which all appends had ended before the last scan
	lastScanStart time.Time // start of the last scan
}

// logUnchangedSQL checks whether the log is unchanged since the last scan. An append whose transaction is still open counts as
// a change, so scans continue until it ends.
const logUnchangedSQL = `-- eventstore.logUnchanged
select s.last_value = $1, case when s.last_value = $1 then $1 else leat_core.settled_position() end
from leat.position_seq s`

// Due reports whether a scan of the given number of items could find something new. It cannot if no log position was
// allocated since the last scan, and all earlier appends had ended by then. After true, the caller scans in a later
// statement, and calls Reset if that fails. If the database does not respond, the scan is due.
func (s *Scan) Due(ctx context.Context, pool *pgxpool.Pool, items int) bool {
	var (
		still   bool
		settled int64
	)
	if items <= maxCheapScanItems || pool.QueryRow(ctx, logUnchangedSQL, s.scannedTo).Scan(&still, &settled) != nil {
		s.Reset()
		return true
	}
	if still && time.Since(s.lastScanStart) < maxScanInterval {
		return false
	}
	s.scannedTo = settled
	s.lastScanStart = time.Now()
	return true
}

// Reset makes the next scan due.
func (s *Scan) Reset() { *s = Scan{} }
