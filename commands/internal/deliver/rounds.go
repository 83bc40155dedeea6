package deliver

import (
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"leat/commands/internal/batch"
	"leat/commands/internal/stmt"
)

// Limits of a round: a transaction shared by settlements and claims. If a job exceeds a timeout, the round is repeated
// without it. The limit on failures keeps the round's acks from waiting for one timeout after another.
const (
	maxClaimsPerRound     = 64                     // maximum number of claims, nacks, releases and extensions in one round
	roundStatementTimeout = 500 * time.Millisecond // statement timeout of each of them
	roundLockTimeout      = "100ms"                // how long a statement of the round waits for a lock
	halfRoundLockTimeout  = "50ms"                 // the same for a shared claim, and for the claims that repeat it
	maxFailuresPerRound   = 4                      // after this many of them fail, a round commits only acks
)

// newRoundCoalescer creates the coalescer for settlements and short claims, which consumers send constantly. Each batch, or round,
// shares a transaction and a round trip, which cost as much as the jobs themselves. Claims run last, so that no claimed
// messages are held up while a settlement waits for a lock. Claims thus also see the FIFO keys that were just unblocked.
func (dl *Deliverer) newRoundCoalescer() *batch.Coalescer[batch.Job] {
	return &batch.Coalescer[batch.Job]{
		Parallel:  maxConcurrentRounds,
		MinItems:  batch.MinItems,
		MaxItems:  batch.MaxItems,
		MaxWeight: maxClaimsPerRound,
		Run:       dl.runRound,
		Separable: batch.Separable,
		Start:     dl.env.Workers.Run,
	}
}

// roundClaim is one queue's claim in a round, with the acks sent along with its polls.
type roundClaim struct {
	*claimJob
	acks              []*ackJob
	hasKeyConcurrency bool // the queue has keyConcurrency
	mayShare          bool // the claim is fit for a sharedClaim
	evicted           bool // this claim failed or timed out, so the transaction was retried without it and its acks
}

// Size weights a queue with keyConcurrency so heavily that a round holds only one, because delivering from
// it takes up to 1,024 locks.
func (c *roundClaim) Size() (items, weight int) {
	items = c.expectedMessages
	for _, a := range c.acks {
		items += len(a.receipts)
	}
	if c.hasKeyConcurrency {
		return items, maxClaimsPerRound/2 + 1
	}
	return items, 1
}

// round is the work that shares one transaction.
type round struct {
	acks    []*ackJob
	settles []*settleJob
	claims  []*roundClaim
	watch   *commitWatch
	culprit *bool // the evicted field of the job whose statement has failed, or sharingFailed

	sharingFailed bool // the shared claim has failed, so each claim gets its own statement, which shows the culprit
}

func jobsOfType[J batch.Job](jobs []batch.Job) (found []J) {
	for _, job := range jobs {
		if j, ok := job.(J); ok {
			found = append(found, j)
		}
	}
	return found
}

// runRound runs settlements and claims in one transaction.
func (dl *Deliverer) runRound(jobs []batch.Job) error {
	r := round{acks: jobsOfType[*ackJob](jobs), settles: jobsOfType[*settleJob](jobs), claims: jobsOfType[*roundClaim](jobs)}
	r.watch = &commitWatch{deliverer: dl, handovers: make([]*handover, len(r.claims))}
	for i, c := range r.claims {
		r.watch.handovers[i] = c.newHandover()
	}
	err := dl.commitOrEvict(&r)
	r.watch.end(err)
	return err
}

// commitOrEvict commits a round. If a job other than an ack fails, it retries the transaction without it.
func (dl *Deliverer) commitOrEvict(r *round) error {
	for failures := 0; r.dropEvicted(); { // when a failed batch is retried job by job, some jobs are evicted from the start
		lockFailed, err := dl.commitRound(r)
		if r.culprit == nil && timedOut(err) && len(r.claims) > 0 { // on a busy server, a timeout can fire between or after the claims; blame the last
			r.culprit = &r.claims[len(r.claims)-1].evicted
		}
		if r.culprit == nil && !lockFailed || !batch.Separable(err) && !timedOut(err) {
			return err
		}
		if r.culprit == &r.sharingFailed {
			r.sharingFailed = true // its cause fails again, and counts then
		} else {
			failures++
		}
		for _, s := range r.settles {
			s.evicted = r.culprit == &s.evicted || failures == maxFailuresPerRound || lockFailed
		}
		for _, c := range r.claims {
			discardDeliveries(c.waiters)
			c.evicted = r.culprit == &c.evicted || failures == maxFailuresPerRound
		}
	}
	return nil
}

// dropEvicted removes the evicted jobs, and reports whether any job is left.
func (r *round) dropEvicted() bool {
	r.settles = slices.DeleteFunc(r.settles, func(s *settleJob) bool { return s.evicted })
	r.claims = slices.DeleteFunc(r.claims, func(c *roundClaim) bool { return c.evicted })
	r.culprit = nil
	return len(r.acks)+len(r.settles)+len(r.claims) > 0
}

func timedOut(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Code == "57014" // query_canceled
}

// These timeouts keep a blocked or slow queue from holding up the others in a round. They apply to each
// later statement in it.
const setClaimTimeoutsSQL = `-- commands.setClaimTimeouts
select clock_timestamp(), set_config('lock_timeout', $2, true), set_config('statement_timeout', $1::bigint::text, true)`

// commitRound runs a round in one transaction. lockFailed says that it did not get the locks for its settlements.
func (dl *Deliverer) commitRound(r *round) (lockFailed bool, err error) {
	acks := slices.Clip(r.acks)
	for _, c := range r.claims {
		acks = append(acks, c.acks...)
	}
	var statements []stmt.Statement
	for _, lock := range lockSettlements(acks, r.settles, roundLockTimeout) {
		statements = append(statements, lock.OnError(func() { lockFailed = true }))
	}
	if len(acks) > 0 {
		statements = append(statements, ackBatchStatement(acks, false))
	}
	timeout := []any{dl.roundStatementTimeout.Milliseconds(), roundLockTimeout}
	if len(r.settles) > 0 {
		statements = append(statements, stmt.NoRow(setClaimTimeoutsSQL, timeout...))
	}
	for _, job := range r.settles {
		statements = append(statements, job.statement.OnError(func() { r.culprit = &job.evicted }))
	}
	shared, separate := r.splitClaims()
	// A slow or locked queue runs into a timeout twice, first in the shared claim and then by itself, so each gets half of it.
	halfTimeout := []any{dl.roundStatementTimeout.Milliseconds() / 2, halfRoundLockTimeout}
	if len(shared) > 0 {
		statements = append(statements, stmt.NoRow(setClaimTimeoutsSQL, halfTimeout...))
		for _, s := range shared.statements() {
			statements = append(statements, s.OnError(func() { r.culprit = &r.sharingFailed }))
		}
	} else if r.sharingFailed {
		timeout = halfTimeout
	}
	clock := make([]time.Time, len(separate)+1)
	statements = append(statements, r.separateClaimStatements(separate, timeout, clock)...)
	began := time.Now()
	if err = r.watch.commit(dl.env.Metrics.ConsumeCommits, statements); err == nil {
		r.recordScanDurations(separate, clock, time.Since(began))
	}
	return lockFailed, err
}

// separateClaimStatements returns the statements of the claims that share none. clock gets the database's time before each claim and
// after the last, but only around full scans.
func (r *round) separateClaimStatements(claims []*roundClaim, timeout []any, clock []time.Time) (statements []stmt.Statement) {
	isAlone := len(r.acks)+len(r.settles)+len(r.claims) == 1                              // and so holds nobody up
	hasTimeouts := len(r.settles) > 0 && len(claims) == len(r.claims) && !r.sharingFailed // those of the settlements
	needsTimeouts := !isAlone && !hasTimeouts
	for i, c := range claims {
		if c.isFullScan() || i == 0 && needsTimeouts || i > 0 && claims[i-1].isFullScan() {
			statements = append(statements, stmt.OneRow(setClaimTimeoutsSQL, timeout, &clock[i], nil, nil))
		}
		for _, s := range c.statements() {
			statements = append(statements, s.OnError(func() { r.culprit = &c.evicted }))
		}
	}
	if n := len(claims); n > 0 && claims[n-1].isFullScan() && (len(r.claims) > 1 || claims[0].timing.mayBeSlow) {
		statements = append(statements, stmt.OneRow(claimEndSQL, nil, nil, &clock[n]))
	}
	return statements
}

// recordScanDurations attributes a round's duration to its full queue scans, so that only the slow queue is excluded
// from future rounds.
func (r *round) recordScanDurations(separate []*roundClaim, clock []time.Time, total time.Duration) {
	for i, c := range separate {
		if c.isFullScan() && !clock[i+1].IsZero() {
			c.timing.inDatabase = clock[i+1].Sub(clock[i])
		}
	}
	for _, c := range r.claims {
		total -= c.timing.inDatabase
	}
	for _, c := range r.claims {
		c.timing.total = total + c.timing.inDatabase
	}
}
