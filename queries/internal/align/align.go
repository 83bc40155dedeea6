// Package align compares a replication point with the offsets that its read model has stored in another database. If
// the point is past a message that the read model lacks, the point must be rewound. If the number of partitions has
// changed, the stored offsets are converted. If an operator has reset the point behind them, the projector has to end.
//
// Other projectors may be updating those offsets concurrently. So before relying on or changing a row of the offsets
// table, the comparison asks the caller to lock it. The caller repeats the request until the result names no rows to
// lock.
package align

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/domain"
)

const (
	maxMessagesPerSearch               = 5000 // bounds the messages that one request examines
	maxPartitions                      = 64
	noOffset             domain.Offset = -1
)

const otherMessages = "The stream has other messages than those that were applied: rebuild the read model."

// Result is the outcome of comparing a replication point with its read model: the response for the client, the offset
// to reset the point to (nil if none), and the point's generation at that time.
type Result struct {
	Response   domain.Alignment
	ResetTo    *domain.Offset
	Generation domain.Position

	AcceptsReset bool // the read model can go on after an operator's reset, which the caller has to record
}

// Compare checks a replication point against the offsets that its read model has stored. It changes nothing.
func Compare(ctx context.Context, pool *pgxpool.Pool, stream, point string, request domain.AlignRequest) (Result, error) {
	if err := checkAlignRequest(request); err != nil {
		return Result{}, err
	}
	a := aligner{pool: pool, stream: stream, point: point, request: request}
	response, err := a.compare(ctx)
	if err == nil && request.Parked != nil && response.Lock == nil && response.Mismatch == "" && !response.Discard {
		response.Discard, err = a.isAhead(ctx, *request.Parked)
	}
	return Result{response, a.resetTo, a.Generation, a.acceptsReset}, err
}

func (a *aligner) compare(ctx context.Context) (domain.Alignment, error) {
	if err := a.loadPointState(ctx); err != nil {
		return domain.Alignment{}, err
	}
	if a.request.Generation != 0 && a.request.Generation != a.Generation {
		return domain.Alignment{Discard: true}, nil
	}
	for i, row := range a.appliedOffsets {
		if a.IDs[i] > row.MessageID { // IDs rise with offsets, so a higher ID means that the stream has different messages now
			return domain.Alignment{Mismatch: otherMessages}, nil
		}
	}
	partitions, err := a.storedPartitionCount(ctx)
	if err != nil {
		return domain.Alignment{}, err
	}
	if a.Reset != nil {
		if why, err := a.checkReset(ctx, partitions); err != nil || why != "" {
			return domain.Alignment{Mismatch: why}, err
		}
		a.acceptsReset = true
	}
	if partitions != len(a.Cursors) {
		return a.repartition(ctx, partitions)
	}
	result, err := a.checkForMissing(ctx)
	if err == nil && result.Lock == nil && result.Mismatch == "" && result.Warning == "" {
		result.Warning, err = a.overtakenWarning(ctx)
	}
	result.Repeats = a.MayHold && slices.ContainsFunc(a.request.Next, func(next domain.StoredOffset) bool {
		return next.Offset <= a.storedOffset(next.Partition).Offset
	})
	return result, err
}

// overtakenWarning returns a warning if the projector is about to pass a parked or skipped message as already applied,
// because the stored offset of its partition is higher.
func (a *aligner) overtakenWarning(ctx context.Context) (string, error) {
	for _, next := range a.request.Next {
		stored := a.storedOffset(next.Partition).Offset
		if next.Offset >= stored {
			continue
		}
		offset, err := a.findFirstGivenUp(ctx, next.Partition, next.Offset, stored)
		if err != nil {
			return "", err
		}
		if offset != noOffset {
			return fmt.Sprintf("The projector will not apply the messages that the point has parked or skipped, the first at offset %d, "+
				"because the read model has later ones. If it still lacks them, apply them with the projector's handler, or rebuild it.", offset), nil
		}
	}
	return "", nil
}

func mismatch(format string, args ...any) domain.Alignment {
	return domain.Alignment{Mismatch: fmt.Sprintf(format, args...)}
}

// aligner serves one call of Compare.
type aligner struct {
	pointState

	pool               *pgxpool.Pool
	stream, point      string
	request            domain.AlignRequest
	appliedOffsets     []domain.StoredOffset // the stored offsets that record a message applied to the read model
	defaultStartOffset domain.Offset         // start offset of a partition that has no stored offset
	resetTo            *domain.Offset
	acceptsReset       bool
}

// unappliedRange is an offset range in which the read model has applied nothing of a partition. Any message of the partition in
// that range is missing from the read model.
type unappliedRange struct{ low, high domain.Offset }

// progressRowNumber returns the negative partition number under which the offsets table records a partition's last check.
func progressRowNumber(partition int) int { return -1 - partition }

// storedOffset returns the read model's stored offset for partition number n, or a placeholder with offset -1 if it has none.
func (a *aligner) storedOffset(n int) domain.StoredOffset {
	if i := slices.IndexFunc(a.request.Offsets, func(row domain.StoredOffset) bool { return row.Partition == n }); i >= 0 {
		return a.request.Offsets[i]
	}
	return domain.StoredOffset{Partition: n, Offset: noOffset}
}

// wasEverProjected reports whether a projector has ever read the partition into this read model.
func (a *aligner) wasEverProjected(partition int) bool {
	return a.storedOffset(partition).Offset >= 0 || a.storedOffset(progressRowNumber(partition)).MessageID != 0
}

// completeBelowOffset returns the offset below which the read model has all messages of a partition.
func (a *aligner) completeBelowOffset(partition int) domain.Offset {
	next := max(a.storedOffset(partition).Offset, a.storedOffset(progressRowNumber(partition)).Offset) + 1
	if !a.wasEverProjected(partition) {
		return max(next, a.defaultStartOffset)
	}
	return next
}

// rowsToLock returns the rows of the read model's offsets table that the client must lock before repeating its request, or
// nil if it already holds locks on all the given rows.
func (a *aligner) rowsToLock(rows ...int) []int {
	if !slices.ContainsFunc(rows, func(n int) bool { return !slices.Contains(a.request.Locked, n) }) {
		return nil
	}
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(rows, a.request.Locked))))
}

// uncheckedGaps returns, for each partition, the offsets that the read model may have missed: from its stored offset up to the
// replication point's cursor or the caller's next offset, whichever is higher. due lists the partitions for which the
// result of checking that range must be stored.
func (a *aligner) uncheckedGaps() (gaps []unappliedRange, due []int) {
	for partition, cursor := range a.Cursors {
		g := unappliedRange{a.completeBelowOffset(partition), cursor}
		last := a.storedOffset(progressRowNumber(partition))
		replayed := false // the caller is rereading offsets that were already checked, so that check is outdated
		for _, next := range a.request.Next {
			if next.Partition == partition {
				g.high = max(g.high, min(next.Offset, a.End))
				replayed = last.Offset >= g.high
			}
		}
		gaps = append(gaps, g)
		if g.low < g.high || last.MessageID == 0 || replayed {
			due = append(due, partition)
		}
	}
	return gaps, due
}

// checkForMissing looks for a message that the read model lacks, and records how far it has looked, so that no message is examined twice.
func (a *aligner) checkForMissing(ctx context.Context) (result domain.Alignment, err error) {
	gaps, due := a.uncheckedGaps()
	var rows []int
	for _, partition := range due {
		rows = append(rows, progressRowNumber(partition))
	}
	if result.Lock = a.rowsToLock(rows...); result.Lock != nil {
		return result, nil
	}
	found, err := a.findFirstMissing(ctx, gaps)
	if err != nil {
		return result, err
	}
	if found.Missing != noOffset {
		return a.withRepairWarning(ctx, a.requestPointReset(found))
	}
	for _, partition := range due {
		row := a.searchProgressRow(partition, gaps[partition], found)
		if !found.hasMore {
			row.MessageID = domain.MessageID(len(a.Cursors))
		}
		result.Store = append(result.Store, row)
	}
	if found.hasMore {
		result.Lock = rows
	} else if len(a.appliedOffsets) == 0 && a.First > 0 && a.defaultStartOffset == a.First { // defaultStartOffset is set only at the first check
		result.Warning = fmt.Sprintf("The read model starts at offset %d, and will lack the messages before it: retention has removed them from the stream.", a.First)
	}
	return result, nil
}

// searchProgressRow returns the row that records how far a partition was searched without finding a missing message.
func (a *aligner) searchProgressRow(partition int, g unappliedRange, found searchResult) domain.StoredOffset {
	row := a.storedOffset(progressRowNumber(partition))
	row.Offset = min(g.high, max(g.low, found.searchedUpTo)) - 1
	return row
}

// requestPointReset requests a reset of the point, to redeliver a message that the read model lacks.
func (a *aligner) requestPointReset(found searchResult) domain.Alignment {
	switch lock := a.rowsToLock(found.Partition); {
	case lock != nil: // lock first: another projector may have just applied the missing message
		return domain.Alignment{Lock: lock}
	case !a.wasEverProjected(found.Partition):
		return mismatch("Point %s has passed offset %d, but the read model has no stored offset for it. "+
			"Reset the point to the first message that the read model lacks.", a.point, found.Missing)
	case found.Missing < a.First:
		return mismatch("The read model lacks offset %d, which retention has removed from the stream. "+
			"To continue without it, delete the stored offsets and reset point %s.", found.Missing, a.point)
	}
	warning := fmt.Sprintf("The read model lacks offset %d, which the point had passed. The point was reset to deliver it again.", found.Missing)
	a.resetTo = new(min(found.Missing, slices.Min(a.Cursors)))
	return domain.Alignment{Discard: true, Warning: warning}
}

// withRepairWarning completes the warning of a reset. The reset does not bring back the parked messages before it, and a restore
// may have undone their repair. Without a reset, nothing shows the broker that there was a restore.
func (a *aligner) withRepairWarning(ctx context.Context, result domain.Alignment) (domain.Alignment, error) {
	if a.resetTo == nil || a.ParkIn == "" {
		return result, nil
	}
	offset, err := a.findFirstRepaired(ctx, *a.resetTo)
	if err == nil && offset != noOffset {
		result.Warning += fmt.Sprintf(" The read model may also lack messages that were applied from queue %s, the first at offset %d, and those do not "+
			"come again. If it was restored to a time before that repair, rebuild it.", a.ParkIn, offset)
	}
	return result, err
}

// repartition converts a read model's stored offsets after the number of partitions has changed. Unless the new number is
// a multiple, a partition gets keys from several others. The conversion is then safe only if the read model has applied
// every message up to its highest offset.
func (a *aligner) repartition(ctx context.Context, before int) (result domain.Alignment, err error) {
	now := len(a.Cursors)
	for partition := range max(before, now) {
		result.Lock = append(result.Lock, partition, progressRowNumber(partition))
	}
	if a.rowsToLock(result.Lock...) != nil {
		return result, nil
	}
	if now%before == 0 {
		result.Store = a.split(before)
		return result, nil
	}
	newest := a.newestApplied()
	gaps := make([]unappliedRange, before)
	complete := a.End
	for partition := range gaps {
		gaps[partition] = unappliedRange{a.completeBelowOffset(partition), min(newest.Offset+1, a.End)}
		complete = min(complete, max(gaps[partition].low, gaps[partition].high))
	}
	found, err := a.findFirstMissing(ctx, gaps)
	switch {
	case err != nil:
		return result, err
	case found.Missing != noOffset:
		return mismatch("The read model has offset %d but lacks offset %d, so it cannot change from %d to %d partitions yet. "+
			"Recreate point %s with %[3]d, and let a single projector catch up first.", newest.Offset, found.Missing, before, now, a.point), nil
	case found.hasMore:
		for partition, g := range gaps {
			result.Store = append(result.Store, a.searchProgressRow(partition, g, found))
		}
		return result, nil
	}
	for _, n := range result.Lock {
		row := domain.StoredOffset{Partition: n, Offset: noOffset}
		if n >= 0 && n < now {
			row.Offset = newest.Offset
			row.MessageID = newest.MessageID
		} else if n < 0 && n >= -now {
			row.Offset = complete - 1
			row.MessageID = domain.MessageID(now)
		}
		result.Store = append(result.Store, row)
	}
	if complete > max(slices.Min(a.Cursors), a.First) { // skip ahead, or the recreated point would redeliver the whole stream
		a.resetTo = &complete
	}
	return result, nil
}

// split returns the stored offsets for a multiple of the earlier number of partitions. Each partition has the keys of one
// earlier partition, and continues where the read model is in that one.
func (a *aligner) split(before int) (rows []domain.StoredOffset) {
	complete := a.End
	for partition := range a.Cursors {
		applied := a.storedOffset(partition % before)
		below := a.completeBelowOffset(partition % before)
		applied.Partition = partition
		complete = min(complete, below)
		rows = append(rows, applied,
			domain.StoredOffset{Partition: progressRowNumber(partition), Offset: below - 1, MessageID: domain.MessageID(len(a.Cursors))})
	}
	if complete > max(slices.Max(a.Cursors), a.First) { // skip ahead, or a recreated point would redeliver the whole stream
		a.resetTo = &complete
	}
	return rows
}

// newestApplied returns the row with the highest applied offset.
func (a *aligner) newestApplied() domain.StoredOffset {
	if len(a.appliedOffsets) == 0 {
		return domain.StoredOffset{Offset: noOffset}
	}
	return slices.MaxFunc(a.appliedOffsets, func(x, y domain.StoredOffset) int { return cmp.Compare(x.Offset, y.Offset) })
}

// storedPartitionCount returns the partition count under which the read model's offsets were stored. The first alignment
// check records this count. Before that, it is inferred: a count fits if the applied messages' keys hash to their
// stored partitions. The point's current count is preferred. The count of a deleted point with the same name wins if it
// fits, and the current point either does not fit or has passed none of the stored offsets.
func (a *aligner) storedPartitionCount(ctx context.Context) (int, error) {
	if recorded := a.storedOffset(progressRowNumber(0)).MessageID; recorded != 0 {
		return int(recorded), nil
	}
	past, err := a.loadPointHistory(ctx)
	if err != nil {
		return 0, err
	}
	now := len(a.Cursors)
	passed := func(row domain.StoredOffset) bool {
		return past.Created <= row.Offset && row.Offset < a.Cursors[row.Partition]
	}
	fitsNow := slices.Contains(past.Fitting, now)
	fitsDeleted := slices.Contains(past.Fitting, past.Partitions)
	a.defaultStartOffset = a.First
	switch {
	case len(a.appliedOffsets) == 0, len(past.Fitting) == 0, fitsNow && (!fitsDeleted || slices.ContainsFunc(a.appliedOffsets, passed)):
		a.defaultStartOffset = max(a.First, past.Placed)
		return now, nil
	case fitsDeleted:
		return past.Partitions, nil
	default:
		return slices.Min(past.Fitting), nil
	}
}

func checkAlignRequest(r domain.AlignRequest) error {
	const maxOffset = 1 << 62
	badNumber := func(n int) bool { return n < -maxPartitions || n >= maxPartitions }
	badRow := func(row domain.StoredOffset) bool {
		return badNumber(row.Partition) || row.Offset < noOffset || row.Offset > maxOffset || row.MessageID < 0 ||
			row.Partition < 0 && row.MessageID > maxPartitions
	}
	switch {
	case len(r.Offsets) > 2*maxPartitions || slices.ContainsFunc(r.Offsets, badRow):
		return invalidFieldError("offsets", "must be the stored rows of at most %d partitions", maxPartitions)
	case len(r.Locked) > 2*maxPartitions || slices.ContainsFunc(r.Locked, badNumber):
		return invalidFieldError("locked", "must be the value of lock in the last response")
	case len(r.Next) > maxPartitions || slices.ContainsFunc(r.Next, badRow):
		return invalidFieldError("next", "must have at most one message for each partition")
	}
	return nil
}

func invalidFieldError(field, format string, args ...any) error {
	e := domain.NewError(domain.InvalidField, format, args...)
	e.Field = field
	return e
}
