package async

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
)

// Steps are the steps of a batch, in order.
var Steps = []string{stepBegun, stepRead, stepApplied, stepBeforeCheckpoint, stepAfterCheckpoint, stepCommitted}

// OnStep calls f at each step of a batch, where f can end the batch. tx is nil after the
// commit.
func (c Config) OnStep(f func(ctx context.Context, tx pgx.Tx, step string) error) Config {
	c.onStep = f
	return c
}

// WithMaxWait sets a projection's maximum backoff after errors.
func (c Config) WithMaxWait(d time.Duration) Config {
	c.maxBackoff = d
	return c
}

// BeginVerifySQL prepares a transaction for one of the Verifiers.
const BeginVerifySQL = beginVerifySQL

// Verifiers has the statement that compares each projection with the log.
var Verifiers = verifySQLByProjection

// Statements returns all SQL statements of the package.
func Statements() []string {
	return []string{
		nextBatchSQL, advanceCheckpointsSQL, markFailedSQL, retireGenerationSQL, promoteGenerationSQL, registerProjectionSQL, retiredGenerationSQL, deleteGenerationSQL, lockProjectionSQL, stopProjectionSQL, resumeSQL, gaplessLogStartSQL, rebuildSQL,
		verifiableGenerationSQL, verifyStatisticsSQL, verifyConsumersSQL, verifyFailuresSQL,
		publishGroupsSQL, batchEventsSQL, loadMinutesSQL, loadPendingSQL, loadBlockRangeSQL, saveMinutesSQL, savePendingSQL, deleteEmptyBlocksSQL,
		deleteChannelSQL, inheritMinutesSQL, dropMinutesSQL, dropDepthsSQL, dropPendingSQL, saveDepthsSQL, applyConsumerActivitySQL, dropConsumersSQL, applyFailuresSQL, dropFailuresSQL,
		saveTotalsSQL, dropTotalsSQL, routedInRangeSQL, routedAfterRangeSQL,
		applyCausesSQL, dropCausesSQL, dropFlowsSQL, verifyCausesSQL,
		lockFailuresSQL, failureContributionSQL, deleteFailingKeysSQL, otherContributionsSQL, affectedFailingKeysSQL, addFailuresSQL,
	}
}
