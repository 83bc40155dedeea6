package publish

import (
	"cmp"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"leat/commands/internal/stmt"
)

// Beyond these limits, a call of leat_core.write_messages for each channel is cheaper.
const (
	minSharedWrites   = 3  // channels in a shared write
	maxSharedMessages = 64 // messages of each
)

// writeStatements returns the statements for a batch's writes, which are sorted by channel. The common ones share a statement.
// Another write that can wait for a lock divides them, so that such locks are still taken in the order of the channels.
func writeStatements(writes []*batchWrite, way lockWaitMode) (statements []stmt.Statement) {
	var common []*batchWrite
	flush := func() {
		if len(common) >= minSharedWrites {
			statements = append(statements, sharedStatement(common, way))
		} else {
			for _, w := range common {
				statements = append(statements, w.statement(way))
			}
		}
		common = nil
	}
	for i, w := range writes {
		if w.isCommon() && isOnlyWriteOfChannel(writes, i) {
			common = append(common, w)
			continue
		}
		if way.streamLockTimeout > 0 || w.columns.dedupIDs != nil {
			flush()
		}
		statements = append(statements, w.statement(way))
	}
	flush()
	return statements
}

func isOnlyWriteOfChannel(writes []*batchWrite, i int) bool {
	channel := writes[i].columns.channel
	isFirst := i == 0 || writes[i-1].columns.channel != channel
	isLast := i == len(writes)-1 || writes[i+1].columns.channel != channel
	return isFirst && isLast
}

// isCommon reports whether leat_core.write_shared has parameters for all that the write needs, and will probably store it.
func (x *batchWrite) isCommon() bool {
	c := x.columns
	isScheduled := c.priorities != nil || c.delays != nil || c.ttls != nil || c.dueTimes != nil || c.expiryTimes != nil
	return x.jobs[0].channel.SharesWrites && len(c.keys) <= maxSharedMessages && !isScheduled
}

const publishSharedSQL = `-- commands.publishShared
select record_send(leat_core.write_shared(
    streams => $1,
    timeout_ms => $2,
    latest_cause => $3,
    channels => $4,
    starts => $5,
    oversized => $6,
    separately => $7,
    claimed_upto => $8,
    consumers => $9,
    leases => $10,
    requests => $11,
    routing_keys => $12,
    payloads => $13,
    actors => $14,
    headers => $15::text[]::jsonb[],
    content_types => $16,
    dedup_ids => $17,
    extras => $18::text[]::jsonb[],
    expected => $19,
    unchanged => $20::text[]::jsonb[],
    bases => $21))`

func sharedStatement(writes []*batchWrite, way lockWaitMode) stmt.Statement {
	var (
		n           = len(writes)
		channels    = make([]int32, n)
		starts      = make([]int32, n+1)
		oversized   = make([]bool, n)
		separately  = make([]bool, n)
		claimedUpTo = make(pgtype.FlatArray[pgtype.Int8], n)
		consumers   = make(pgtype.FlatArray[pgtype.Text], n)
		leases      = make(pgtype.FlatArray[pgtype.Interval], n)
		jobs        []*publishJob
	)
	starts[0] = 1
	for i, w := range writes {
		channels[i] = int32(w.columns.channel)
		starts[i+1] = starts[i] + int32(len(w.columns.keys))
		oversized[i] = w.columns.amqp
		separately[i] = w.columns.refusePerQueue
		to := w.reservation.Recipient()
		claimedUpTo[i] = to.ClaimedUpTo
		consumers[i] = to.Consumer
		leases[i] = to.Lease
		jobs = append(jobs, w.jobs...)
	}
	all := newPublishColumns(jobs)
	return stmt.Statement{
		SQL: publishSharedSQL,
		Args: []any{
			isSerial(jobs[0].channel), way.streamLockTimeout.Milliseconds(), int64(all.latestCause),
			channels, starts, oversized, separately, claimedUpTo, consumers, leases,
			all.requestNumbers, all.keys, all.payloads, all.actors, all.headers, all.contentTypes, all.dedupIDs, all.eventData,
			all.expectedVersions, all.expectedKeyVersions, all.expectedBases,
		},
		Read: func(rows pgx.Rows) error { return readSharedResults(rows, writes) },
	}
}

func readSharedResults(rows pgx.Rows, writes []*batchWrite) error {
	defer rows.Close()
	for i, w := range writes {
		if !rows.Next() {
			return cmp.Or(rows.Err(), fmt.Errorf("a shared write has only %d of %d results", i, len(writes)))
		}
		if err := stmt.ScanRecord(rows, w.result.fields()); err != nil {
			return err
		}
		if err := w.distributeResult(); err != nil {
			return err
		}
	}
	rows.Close() // awaits the commit, whose error Err then reports
	return rows.Err()
}
