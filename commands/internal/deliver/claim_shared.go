package deliver

import (
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/stmt"
	"leat/eventstore/domain"
)

// Limits of a shared claim.
const (
	minSharedClaims   = 3  // for fewer queues, separate statements are cheaper
	maxSharedMessages = 32 // a queue whose last claim found more gains little, and would use up the others' timeout
)

const claimSharedSQL = `-- commands.claimShared
select ` + claimedColumns + `, c.scan_times
from leat_core.claim_shared($1, $2, $3, $4, $5, $6, $7) c`

// sharedClaim is the small claims of a round, which one statement serves.
type sharedClaim []*roundClaim

// splitClaims separates the claims that share a statement from those that have their own.
func (r *round) splitClaims() (shared sharedClaim, separate []*roundClaim) {
	if r.sharingFailed || len(r.claims) < minSharedClaims {
		return nil, r.claims
	}
	for _, c := range r.claims {
		if c.mayShare {
			shared = append(shared, c)
		} else {
			separate = append(separate, c)
		}
	}
	if len(shared) < minSharedClaims {
		return nil, r.claims
	}
	return shared, separate
}

// statements is claimJob.statements for all the queues.
func (s sharedClaim) statements() (statements []stmt.Statement) {
	var (
		queues, grains []int32
		starts         = []int32{1}
		fromIDs        = make(pgtype.FlatArray[pgtype.Int8], len(s)*len(scanStartIDs{}))
		requests       claimRequests
	)
	for i, c := range s {
		requests.add(c.waiters)
		queues = append(queues, int32(c.channel.ID))
		starts = append(starts, int32(len(requests.wants)+1))
		grains = append(grains, int32(c.roundRobinQuantum))
		for rank, id := range c.scanStart.array() {
			fromIDs[i*len(c.scanStart)+rank] = pgtype.Int8{Int64: id, Valid: true}
		}
	}
	if slices.ContainsFunc(s, func(c *roundClaim) bool { return c.settledPosition != nil }) {
		statements = append(statements, s.settledPositionStatement())
	}
	return append(statements, stmt.Statement{
		SQL:  claimSharedSQL,
		Args: []any{queues, starts, grains, fromIDs, requests.wants, requests.leases, requests.consumers},
		Read: func(rows pgx.Rows) error { return s.scan(rows, starts) },
	})
}

func (s sharedClaim) settledPositionStatement() stmt.Statement {
	var settled domain.Position
	return stmt.OneRow(settledPositionSQL, nil, &settled).Then(func() error {
		for _, c := range s {
			if c.settledPosition != nil {
				*c.settledPosition = settled
			}
		}
		return nil
	})
}

// scan reads the rows of claimSharedSQL. starts has the number of each queue's first waiter.
func (s sharedClaim) scan(rows pgx.Rows, starts []int32) error {
	defer rows.Close()
	var row claimedRow
	fields := append(row.fields(), nil)
	for rows.Next() {
		if rows.RawValues()[0] == nil {
			return s.scanTimes(rows)
		}
		if err := rows.Scan(fields...); err != nil {
			return err
		}
		queue, _ := slices.BinarySearch(starts[1:len(s)], row.waiterNumber+1)
		row.waiterNumber -= starts[queue] - 1
		if err := s[queue].assign(&row); err != nil {
			return err
		}
	}
	return rows.Err()
}

// scanTimes reads the last row, which says how long each queue took.
func (s sharedClaim) scanTimes(rows pgx.Rows) error {
	var times pgtype.FlatArray[pgtype.Interval]
	fields := make([]any, len(rows.RawValues()))
	fields[len(fields)-1] = &times
	if err := rows.Scan(fields...); err != nil {
		return err
	}
	if len(times) != len(s) {
		return fmt.Errorf("a shared claim has %d times for %d queues", len(times), len(s))
	}
	for i, c := range s {
		if c.isFullScan() {
			c.timing.inDatabase = time.Duration(times[i].Microseconds) * time.Microsecond
		}
	}
	rows.Close()
	return rows.Err()
}
