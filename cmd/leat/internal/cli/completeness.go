package cli

import (
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/domain"
)

// The reasons for which an answer lacks something. All but the last are those of api.Omission.
const (
	cutByRights    = "rights"
	cutByRetention = "retention"
	cutByPeriod    = "period"
	cutByLimit     = "limit"
	cutByGap       = "gap"
	cutUndated     = "undated"
	cutUnsupported = "unsupported"
	cutByBroker    = "broker" // by a bound or a lag of the broker, which no flag controls
)

// completeness decides whether a list exits with 5. A script sees only the output and the exit code, and takes 0 for "this
// is all", and 4 for "there is nothing".
type completeness struct {
	reasons []string // for which the answer lacks something
	notes   []string // that were printed
}

// isNew reports whether a note has yet to be printed: each page may repeat it.
func (a *completeness) isNew(note string) bool {
	if a == nil {
		return true
	}
	isNew := !slices.Contains(a.notes, note)
	if isNew {
		a.notes = append(a.notes, note)
	}
	return isNew
}

// add notes reasons. It does nothing on a nil receiver.
func (a *completeness) add(reasons ...string) {
	for _, reason := range reasons {
		if a != nil && !slices.Contains(a.reasons, reason) {
			a.reasons = append(a.reasons, reason)
		}
	}
}

// verdict returns the error with which a command ends, given its own.
func (a *completeness) verdict(cmd *cobra.Command, err error) error {
	name := canonicalCommandPath(cmd)
	if err != nil && !errors.Is(err, errNoMessageFound) || !listsThings(name) && name != "republish start" && name != "tail" {
		return err
	}
	cuts := slices.DeleteFunc(slices.Clone(a.reasons), func(reason string) bool { return isExpectedCut(cmd, reason) })
	switch {
	case len(cuts) == 0:
		return err
	case slices.Equal(cuts, []string{cutByLimit}) && !cmd.Flags().Changed("field") && !strings.HasPrefix(cmd.Flag("output").Value.String(), "csv"):
		return errDefaultLimit
	}
	return errIncomplete
}

// isExpectedCut reports whether the user has asked for no more than is left after a cut. A reason that this release does
// not know is unexpected.
func isExpectedCut(cmd *cobra.Command, reason string) bool {
	isOn := func(name string) bool {
		on, _ := cmd.Flags().GetBool(name) // false if the command has no such flag
		return on
	}
	switch reason {
	case cutByRights, cutUndated: // neither says that anything is missing
		return true
	case cutByRetention: // without a start, the question is about the history that there is
		return !namesStart(cmd)
	case cutByPeriod:
		return isOn("follow") || isOn("kept")
	case cutByLimit:
		return cmd.Flags().Changed("limit")
	case cutUnsupported: // streams have no past
		return cmd.Flags().Changed("as-of")
	case cutByGap:
		return isOn("across-gaps")
	}
	return false
}

func namesStart(cmd *cobra.Command) bool {
	from := cmd.Flags().Lookup("from")
	return cmd.Flags().Changed("since") || from != nil && from.Changed && !isEarliest(from.Value.String())
}

// noteCuts notes why a result lacks something. A limit does not matter to a --field of the list itself, such as nextCursor.
func (p printer) noteCuts(result any) {
	if r, ok := result.(api.Republish); ok { // a dry run answers with its counts, unless --field selects its list
		if r.Preview != nil && int64(len(r.Preview.Messages)) < r.Messages && p.field != nil && p.field.selectsItemsOf(r) {
			p.completeness.add(cutByLimit)
		}
		return
	}
	reasons := cutReasons(result)
	if p.field != nil && !p.field.selectsItemsOf(result) {
		reasons = slices.DeleteFunc(reasons, func(reason string) bool { return reason == cutByLimit })
	}
	p.completeness.add(reasons...)
}

// cutReasons returns why a result lacks something, which may be that it has a next page.
func cutReasons(result any) (reasons []string) {
	add := func(cut bool, reason string) {
		if cut {
			reasons = append(reasons, reason)
		}
	}
	gaps := resultField[[][2]domain.Position](result, "Missing")
	limited := nextPageFlag(result) != ""
	reachesStart := true // a list that goes backwards may end before it gets to what retention has dropped
	switch r := result.(type) {
	case api.Found:
		limited = r.Searched > r.From
		reachesStart = !limited
		gaps = slices.DeleteFunc(slices.Clone(gaps), func(gap [2]domain.Position) bool { return limited && gap[1] < r.Searched })
	case api.RevisionPage:
		reachesStart = !limited
	case api.Lineage:
		limited = r.Truncated
		add(r.Truncated && slices.ContainsFunc(r.Messages, func(m api.LineageMessage) bool { return m.Depth == 0 && m.ParentMessageID != 0 }), cutByBroker)
	case api.Flow:
		add(r.Truncated || r.Behind != "", cutByBroker)
	case api.KeyPage:
		add(r.BeforeGap, cutByGap)
		for _, gap := range r.Gaps { // versions that were erased or undone are no longer a part of the history
			add(gap.Lost, cutByGap)
			add(gap.Cause == domain.GapRetention, cutByRetention)
		}
	case api.DeadLetterGroups:
		add(!r.Complete, cutByBroker)
	}
	add(limited, cutByLimit)
	add(len(gaps) > 0, cutByGap)
	for _, o := range resultField[[]api.Omission](result, "Omitted") {
		add(reachesStart || o.Reason != cutByRetention, o.Reason)
	}
	return reasons
}
