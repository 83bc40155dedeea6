package deliver

import (
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"leat/commands/internal/batch"
	"leat/commands/internal/stmt"
)

// Limits of a round: a transaction shared by acks and claims.
const (
	maxClaimsPerRound   = 64                     // maximum number of queues that deliver in one shared transaction
	roundTimeout        = 500 * time.Millisecond // statement timeout of each delivery query in a shared transaction
	maxFailuresPerRound = 4                      // after this many delivery queries fail, a shared transaction commits only acks
)

// newRounds creates the batcher for acks and short claims, which consumers send constantly. Each batch, or round,
// shares a transaction and a round trip, which cost as much as the jobs themselves. Acks run first, so that no claimed
// messages are held up while an ack waits for a lock. Claims thus also see the FIFO keys that the acks have unblocked.
func (dl *Deliverer) newRounds() *batch.Coalescer[batch.Job] {
	return &batch.Coalescer[batch.Job]{
		Parallel:  maxConcurrentRounds,
		MinItems:  batch.MinItems,
		MaxItems:  batch.MaxItems,
		MaxWeight: maxClaimsPerRound,
		Run:       dl.round,
		Separable: batch.Separable,
		Start:     dl.env.Workers.Run,
	}
}

// roundClaim is one queue's claim in a shared transaction, with the acks sent along with its polls.
type roundClaim struct {
	*claimJob
	acks        []*ackJob
	keysBounded bool          // the queue has keyConcurrency
	took        time.Duration // for a full scan: the transaction's duration, minus the full scans of other queues
	evicted     bool          // this query failed or timed out, so the transaction was retried without it and its acks
}

// Size weights a queue with keyConcurrency so heavily that a shared transaction holds only one, because delivering from
// it takes up to 1,024 locks.
func (c *roundClaim) Size() (items, weight int) {
	items = c.expectedMessages
	for _, a := range c.acks {
		items += len(a.receipts)
	}
	if c.keysBounded {
		return items, maxClaimsPerRound/2 + 1
	}
	return items, 1
}

// round runs acks and claims in one transaction. If a claim fails, it retries the transaction without it.
func (dl *Deliverer) round(jobs []batch.Job) error {
	var (
		acks   []*ackJob
		claims []*roundClaim
	)
	for _, j := range jobs {
		switch j := j.(type) {
		case *ackJob:
			acks = append(acks, j)
		case *roundClaim:
			if !j.evicted { // when a failed batch is retried job by job, skip jobs already dropped from it
				claims = append(claims, j)
			}
		}
	}
	for run := 1; len(acks)+len(claims) > 0; run++ {
		failed, err := dl.commitRound(acks, claims)
		if failed < 0 && timedOut(err) { // on a busy server, a timeout can fire between or after the queries; blame the last
			failed = len(claims) - 1
		}
		if failed < 0 || !batch.Separable(err) && !timedOut(err) {
			return err
		}
		for i, c := range claims {
			c.evicted = i == failed || run == maxFailuresPerRound
		}
		claims = slices.DeleteFunc(claims, func(c *roundClaim) bool { return c.evicted })
	}
	return nil
}

func timedOut(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Code == "57014" // query_canceled
}

// These timeouts keep a blocked or slow queue from holding up the others in a shared transaction. They apply to each
// later statement in it.
const limitClaimsSQL = `-- commands.limitClaims
select clock_timestamp(), set_config('lock_timeout', '100ms', true), set_config('statement_timeout', $1::bigint::text, true)`

// commitRound runs acks and claims in one transaction. failed is the index of the claim that failed, or -1.
func (dl *Deliverer) commitRound(acks []*ackJob, claims []*roundClaim) (failed int, err error) {
	var statements []stmt.Statement
	lone := len(acks) == 0 && len(claims) == 1
	acks = slices.Clip(acks)
	for _, c := range claims {
		acks = append(acks, c.acks...)
	}
	if len(acks) > 0 {
		statements = append(statements, ackAll(acks, false))
	}
	failed = -1
	timeout := []any{dl.roundTimeout.Milliseconds()}
	clock := make([]time.Time, len(claims)+1) // database time before each delivery query; read only around full scans
	for i, c := range claims {
		if c.commit == nil { // on a retry, keep the existing slow-commit timer
			c.commit = dl.watchCommit(c.channel.ID)
		}
		if c.isFullScan() || i == 0 && !lone || i > 0 && claims[i-1].isFullScan() {
			statements = append(statements, stmt.OneRow(limitClaimsSQL, timeout, &clock[i], nil, nil))
		}
		for _, s := range c.claim(false) {
			statements = append(statements, s.OnError(func() { failed = i }))
		}
	}
	if n := len(claims); n > 1 && claims[n-1].isFullScan() {
		statements = append(statements, stmt.OneRow(limitClaimsSQL, timeout, &clock[n], nil, nil))
	}
	began := time.Now()
	if err = dl.env.Commit(dl.env.Metrics.ConsumeCommits, statements...); err == nil {
		timeScans(claims, clock, time.Since(began))
	}
	return failed, err
}

// timeScans attributes a shared transaction's duration to its full queue scans, so that only the slow queue is excluded
// from future shared transactions.
func timeScans(claims []*roundClaim, clock []time.Time, total time.Duration) {
	for i, c := range claims {
		if c.took = 0; c.isFullScan() && len(claims) > 1 {
			c.took = clock[i+1].Sub(clock[i])
			total -= c.took
		}
	}
	for _, c := range claims {
		c.took += total
	}
}
