package align

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

// uncheckedReset describes the resets by operators that no projector has accepted yet. See leat_core.reset_point.
type uncheckedReset struct {
	From  domain.Offset `json:"from"` // where the point was before the first of them
	Count int           `json:"count"`
}

// checkReset returns why the projector has to end if an operator has reset the point behind the stored offsets, or "". The
// projector would pass those messages as applied, although the operator may have emptied the tables.
func (a *aligner) checkReset(ctx context.Context, partitions int) (string, error) {
	next, newest := slices.Min(a.Cursors), a.newestApplied().Offset
	if newest < next {
		return "", nil
	}
	resume, err := a.resumeOffset(ctx, partitions, next, max(a.Reset.From, newest+1))
	// A reset puts all partitions at one offset. So even the one that undoes another may be behind some stored offsets.
	if undone := a.Reset.Count > 1 && resume == next; err != nil || undone {
		return "", err
	}
	reset := func(from string) string {
		return literal.ShellCommand("leat point reset", []string{a.stream, a.point}, "--from", from)
	}
	var notes string
	if a.ParkIn != "" {
		notes = fmt.Sprintf(" Before that reset, also purge queue %s, and delete the rows of its inbox (by default with "+
			"`delete from leat_inbox where consumer = %s`).", a.ParkIn, sqlText(a.ParkIn))
	}
	if a.First > 0 {
		notes += fmt.Sprintf(" A rebuild will lack the messages before offset %d, which retention has removed.", a.First)
	}
	return fmt.Sprintf("Point %s was reset to offset %d, but the read model has stored offset %d, so its projector would not apply those messages again. "+
		"To rebuild the read model, stop its projectors, empty its tables, delete its stored offsets (by default with "+
		"`delete from leat_offsets where stream = %s and point = %s`), run `%s`, and start the projectors.%s "+
		"If its tables are untouched, you can undo the reset instead: run `%s`, and start the projectors.",
		a.point, next, newest, sqlText(a.stream), sqlText(a.point), reset("earliest"), notes, reset(resume.String())), nil
}

// resumeOffset returns the first offset in [low, high) that the read model needed before the unchecked resets, or high.
func (a *aligner) resumeOffset(ctx context.Context, partitions int, low, high domain.Offset) (domain.Offset, error) {
	for gaps := make([]unappliedRange, partitions); ; {
		for partition := range gaps {
			gaps[partition] = unappliedRange{max(low, a.First, a.completeBelowOffset(partition)), high}
		}
		found, err := a.searchGaps(ctx, gaps, true)
		switch {
		case err != nil || found.Missing != noOffset:
			return found.Missing, err
		case !found.hasMore:
			return high, nil
		}
		low = found.searchedUpTo
	}
}

func sqlText(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }
