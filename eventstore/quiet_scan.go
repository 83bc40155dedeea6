package eventstore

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

// QuietScan lets a periodic scan be skipped while the log is idle. It remembers how much of the log the scan has covered,
// which is nothing for the zero value. It is not safe for concurrent use.
type QuietScan struct {
	scannedTo     int64     // position up to which all appends had ended before the last scan
	lastScanStart time.Time // start of the last scan
}

// logIdleSQL checks whether the log is unchanged since the last scan. An append whose transaction is still open counts as
// a change, so scans continue until it ends.
const logIdleSQL = `-- eventstore.logIdle
select s.last_value = $1, case when s.last_value = $1 then $1 else leat_core.settled_position() end
from leat.position_seq s`

// Due reports whether a scan of the given number of items could find something new. It cannot if no log position was
// allocated since the last scan, and all earlier appends had ended by then. After true, the caller scans in a later
// statement, and calls Reset if that fails. If the database does not respond, the scan is due.
func (s *QuietScan) Due(ctx context.Context, pool *pgxpool.Pool, items int) bool {
	var (
		still   bool
		settled int64
	)
	if items <= maxCheapScanItems || pool.QueryRow(ctx, logIdleSQL, s.scannedTo).Scan(&still, &settled) != nil {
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
func (s *QuietScan) Reset() { *s = QuietScan{} }
