package deliver

import (
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"leat/commands/internal/batch"
	"leat/commands/internal/stmt"
)

// Limits of a round, the transaction that acks and claims share.
const (
	roundClaims   = 64                     // maximum number of queues per round
	roundTimeout  = 500 * time.Millisecond // statement timeout of each claim
	roundFailures = 4                      // failed claims after which all are evicted, so that the acks can commit
)

// newRounds makes the coalescer for acks and short claims, which consumers send all the
// time. The jobs of a round share a transaction and a round trip, which cost as much as the
// jobs themselves. Acks come first, because they may wait for locks: no claimed messages
// wait with them. So a claim also finds the FIFO keys that the acks have freed.
func (dl *Deliverer) newRounds() *batch.Coalescer[batch.Job] {
	return &batch.Coalescer[batch.Job]{
		Parallel:  roundBatches,
		MinItems:  batch.MinItems,
		MaxItems:  batch.MaxItems,
		MaxWeight: roundClaims,
		Run:       dl.round,
		Separable: batch.Separable,
		Start:     dl.env.Workers.Run,
	}
}

// roundClaim is a claim in a round, with the acks that its polls carry.
type roundClaim struct {
	*claimJob
	acks        []*ackJob
	keysBounded bool          // the queue has keyConcurrency
	took        time.Duration // for a full scan: the transaction's duration, minus the full scans of other queues
	evicted     bool          // the claim failed or timed out, so the round was retried without it and its acks
}

// Size gives a queue with keyConcurrency so much weight that a round can hold only one, because its claim takes up to
// 1,024 locks.
func (c *roundClaim) Size() (items, weight int) {
	items = c.likely
	for _, a := range c.acks {
		items += len(a.receipts)
	}
	if c.keysBounded {
		return items, roundClaims/2 + 1
	}
	return items, 1
}

// round runs jobs in one transaction. If a claim fails, it repeats the transaction without that claim.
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
			if !j.evicted { // the coalescer may repeat the jobs one by one
				claims = append(claims, j)
			}
		}
	}
	for run := 1; len(acks)+len(claims) > 0; run++ {
		failed, err := dl.commitRound(acks, claims)
		if failed < 0 && timedOut(err) { // on a busy server, the timeout can also strike between the claims, or after the last one
			failed = len(claims) - 1
		}
		if failed < 0 || !batch.Separable(err) && !timedOut(err) {
			return err
		}
		for i, c := range claims {
			c.evicted = i == failed || run == roundFailures
		}
		claims = slices.DeleteFunc(claims, func(c *roundClaim) bool { return c.evicted })
	}
	return nil
}

func timedOut(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Code == "57014" // query_canceled
}

// The limits keep a blocked or slow queue from holding up the others. They apply to each later statement of the transaction.
const limitClaimsSQL = `-- commands.limitClaims
select clock_timestamp(), set_config('lock_timeout', '100ms', true), set_config('statement_timeout', $1::bigint::text, true)`

// commitRound runs the transaction of a round. failed is the index of the claim whose statement failed, or -1.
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
	clock := make([]time.Time, len(claims)+1) // database time before each claim; read only around full scans
	for i, c := range claims {
		if c.commit == nil { // a retried claim keeps its commit watch
			c.commit = dl.watchCommit(c.channel.ID)
		}
		if c.full() || i == 0 && !lone || i > 0 && claims[i-1].full() {
			statements = append(statements, stmt.OneRow(limitClaimsSQL, timeout, &clock[i], nil, nil))
		}
		for _, s := range c.claim(false) {
			statements = append(statements, s.OnError(func() { failed = i }))
		}
	}
	if n := len(claims); n > 1 && claims[n-1].full() {
		statements = append(statements, stmt.OneRow(limitClaimsSQL, timeout, &clock[n], nil, nil))
	}
	began := time.Now()
	if err = dl.env.Commit(dl.env.Metrics.ConsumeCommits, statements...); err == nil {
		timeScans(claims, clock, time.Since(began))
	}
	return failed, err
}

// timeScans attributes a round's duration to its full scans, so that a slow scan excludes only its own queue from
// shared rounds.
func timeScans(claims []*roundClaim, clock []time.Time, total time.Duration) {
	for i, c := range claims {
		if c.took = 0; c.full() && len(claims) > 1 {
			c.took = clock[i+1].Sub(clock[i])
			total -= c.took
		}
	}
	for _, c := range claims {
		c.took += total
	}
}
