package async

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
)

// Steps are the steps of a batch, in order.
var Steps = []string{stepBegun, stepRead, stepApplied, stepMoving, stepMoved, stepCommitted}

// OnStep calls f at each step of a batch, where f can end the batch. tx is nil after the
// commit.
func (c Config) OnStep(f func(ctx context.Context, tx pgx.Tx, step string) error) Config {
	c.onStep = f
	return c
}

// MostWait sets a projection's maximum backoff after errors.
func (c Config) MostWait(d time.Duration) Config {
	c.maxBackoff = d
	return c
}

// BeginVerifySQL prepares a transaction for one of the Verifiers.
const BeginVerifySQL = beginVerifySQL

// Verifiers has the statement that compares each projection with the log.
var Verifiers = verifiers

// Statements returns all SQL statements of the package.
func Statements() []string {
	return []string{
		nextSQL, moveSQL, failSQL, retireSQL, replaceSQL, declareSQL, retiredSQL, forgetSQL, lockSQL, stopSQL, resumeSQL, completeFromSQL, rebuildSQL,
		comparableSQL, verifyStatisticsSQL, verifyConsumersSQL, verifyFailuresSQL,
		publishedSQL, batchEventsSQL, loadMinutesSQL, loadPendingSQL, loadSpanSQL, saveMinutesSQL, savePendingSQL, emptyPendingSQL,
		deleteChannelSQL, dropMinutesSQL, dropDepthsSQL, dropPendingSQL, saveDepthsSQL, consumersSQL, dropConsumersSQL, failuresSQL, dropFailuresSQL,
		saveTotalsSQL, dropTotalsSQL,
		causesSQL, dropCausesSQL, dropFlowsSQL, verifyCausesSQL,
		holdFailuresSQL, contributionSQL, forgetFailuresSQL, otherContributionsSQL, affectedSQL, addFailuresSQL,
	}
}
