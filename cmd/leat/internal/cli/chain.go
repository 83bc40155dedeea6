package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/evidence"
)

// chainResult is the result of verifying the log's whole hash chain.
type chainResult struct {
	Intact   bool             `json:"intact"`
	Seals    int              `json:"seals"`
	Events   int64            `json:"events"`
	Bytes    int64            `json:"bytes"`
	From     int64            `json:"from"`
	To       int64            `json:"to"`
	Digest   string           `json:"digest"`
	Expected *bool            `json:"expectedFound,omitempty"`
	Faults   []api.ChainFault `json:"faults"`
	Unsealed int64            `json:"unsealedPositions"`
	Took     api.Seconds      `json:"tookSeconds"`
	Signed   *signedLogRange  `json:"signed,omitempty"`

	Missing [][2]domain.Position `json:"missing,omitempty"`
	// The first and last positions of what retention has dropped during the verification, before it was read.
	DroppedMeanwhile [][2]domain.Position `json:"droppedMeanwhile,omitempty"`

	met        bool // a seal has the expected digest
	beginsLate bool // retention has dropped the first seals of the chain

	Erased           int64 `json:"erasedEvents"`
	ErasuresSince    *int  `json:"erasuresSinceCheckpoint,omitempty"`
	erasurePositions []domain.Position
}

// signedLogRange is the part of the log that a verified checkpoint covers.
type signedLogRange struct {
	Checkpoint         evidence.Checkpoint `json:"checkpoint"`
	To                 domain.Position     `json:"to"`
	trust              trustAnchors
	olderCheckpointEnd domain.Position // the last position that the older checkpoint covers
}

var errDigestDropped = &exitError{exitDifferent, "no seal in the log has this digest, but retention may have dropped the one that had it: " +
	"look for it among the log.sealed events of an archive, and keep checkpoints (leat log checkpoint), which outlast retention"}

// verifyChain verifies the log's hash chain page by page.
func verifyChain(ctx context.Context, k databaseMaintainer, p printer, expect string, limit int, signed *signedLogRange) error {
	var at, end atomic.Int64
	done := pollProgress(ctx, "verifying", func(context.Context) (int64, int64, error) { return at.Load(), end.Load(), nil })
	began := time.Now()
	result := chainResult{Faults: []api.ChainFault{}, Signed: signed}
	err := result.readPages(ctx, k, expect, func(page *api.ChainPage) {
		at.Store(int64(page.To))
		end.Store(int64(page.SettledPosition))
	})
	done()
	if err != nil {
		progress := fmt.Sprintf("the log is verified only up to position %d, with %s", at.Load(), pluralize(len(result.Faults), "fault"))
		return withInterruptionNote(err, progress, "run the command again for a verdict")
	}
	met := result.met
	result.Took = api.SecondsOf(time.Since(began))
	faultless := len(result.Faults) == 0
	result.Intact = faultless && result.Seals > 0 // without a seal, nothing was verified
	if expect != "" {
		result.Expected = &met
	}
	if signed != nil && signed.trust.olderCheckpoint != nil && (signed.olderCheckpointEnd > 0 || signed.trust.olderTreeSize() == 0) { // count erasures since the older checkpoint, if the broker reports its log position
		since := slices.DeleteFunc(slices.Sorted(slices.Values(result.erasurePositions)), func(p domain.Position) bool { return p <= signed.olderCheckpointEnd })
		result.ErasuresSince = new(len(slices.Compact(since)))
	}
	result.Faults = result.Faults[:min(limit, len(result.Faults))]
	if err := p.show(result, func(t *table) { chainTable(t, result) }); err != nil {
		return err
	}
	for _, gone := range result.DroppedMeanwhile {
		p.reportIncomplete(fmt.Sprintf("Retention dropped positions %d to %d before the verification reached them, apart from the events that it kept.", gone[0], gone[1]))
	}
	if result.beginsLate {
		p.reportIncomplete("Retention has dropped the oldest events and their seals. leat verify --archive verifies those in an archive.")
	}
	switch {
	case faultless && expect != "" && !met && result.mayHaveLostExpectedSeal():
		return errors.New("retention may have dropped the expected seal during the verification: run the command again")
	case faultless && expect != "" && !met && result.beginsLate && signed == nil:
		return errDigestDropped
	case !faultless || (expect != "" && !met):
		return errChainBroken
	case result.Seals == 0:
		return errUnsealed
	default:
		return nil
	}
}

// maxChainRestarts ends a verification that is slower than retention.
const maxChainRestarts = 20

// readPages adds all pages of the chain. If retention overtakes it, it goes on at the log's new beginning.
func (r *chainResult) readPages(ctx context.Context, k databaseMaintainer, expect string, progress func(*api.ChainPage)) error {
	var (
		cursor   string
		restarts int
		known    []api.ChainFault // found before the last restart, after which kept events are verified again
	)
	for {
		page, err := k.VerifyLog(ctx, cursor, expect)
		if begin, overtaken := newLogBegin(err); overtaken && restarts < maxChainRestarts {
			r.restartAt(begin)
			known = r.Faults
			cursor = ""
			restarts++
			continue
		}
		if err != nil {
			return err
		}
		page.Faults = slices.DeleteFunc(page.Faults, func(f api.ChainFault) bool { return slices.Contains(known, f) })
		r.addPage(page)
		r.beginsLate = r.beginsLate || cursor == "" && strings.Trim(page.Previous, "0") != ""
		progress(&page)
		cursor = page.NextCursor
		if cursor == "" {
			return nil
		}
	}
}

// newLogBegin reports whether an error of a broker or a database is events_gone, and where it says that the log begins.
func newLogBegin(err error) (begin domain.Position, gone bool) {
	if p, ok := errors.AsType[*api.Problem](err); ok {
		return p.FirstPosition, p.Code == domain.EventsGone
	}
	if e, ok := errors.AsType[*domain.Error](err); ok {
		return e.First, e.Code == domain.EventsGone
	}
	return 0, false
}

// restartAt keeps the findings so far, but resets the totals, so that they describe the log that remains.
func (r *chainResult) restartAt(begin domain.Position) {
	if next := domain.Position(r.To + 1); r.From > 0 && next < begin {
		r.DroppedMeanwhile = append(r.DroppedMeanwhile, [2]domain.Position{next, begin - 1})
	}
	*r = chainResult{Faults: r.Faults, Signed: r.Signed, DroppedMeanwhile: r.DroppedMeanwhile, met: r.met, erasurePositions: r.erasurePositions}
}

func (r *chainResult) mayHaveLostExpectedSeal() bool {
	return slices.ContainsFunc(r.DroppedMeanwhile, func(gone [2]domain.Position) bool {
		return r.Signed == nil || gone[0] <= r.Signed.To && r.Signed.To <= gone[1]
	})
}

func (r *chainResult) addPage(page api.ChainPage) {
	if r.From == 0 {
		r.From = int64(page.From)
	}
	r.Seals += page.Seals
	r.Events += page.Events
	r.Bytes += page.Bytes
	r.To = int64(page.To)
	r.Digest = page.Digest
	r.Erased += page.ErasedEvents
	r.erasurePositions = append(r.erasurePositions, page.Erasures...)
	r.Faults = append(r.Faults, page.Faults...)
	r.Missing = append(r.Missing, page.Missing...)
	r.met = r.met || page.Met
	r.Unsealed = int64(page.SettledPosition - page.To)
}

func chainTable(t *table, r chainResult) {
	if r.Intact {
		t.row("the log matches its seals")
	}
	if r.Seals > 0 {
		t.row("sealed", fmt.Sprintf("positions %d to %d, by %d seals", r.From, r.To, r.Seals))
		t.row("verified", fmt.Sprintf("%d events, %d bytes, in %s", r.Events, r.Bytes, r.Took.Duration().Round(time.Millisecond)))
		t.row("last digest", r.Digest)
	}
	for _, gap := range r.Missing {
		t.row("missing", fmt.Sprintf("positions %d to %d", gap[0], gap[1]))
	}
	if r.Erased > 0 {
		t.row("rewritten by erasures", fmt.Sprintf("%d events", r.Erased))
	}
	t.row("not sealed yet", fmt.Sprintf("%d positions", r.Unsealed))
	if r.Expected != nil {
		t.row("expected digest", map[bool]string{true: "found", false: "NOT in the chain"}[*r.Expected])
	}
	if r.Signed != nil && r.Intact && *r.Expected {
		t.row("signed", fmt.Sprintf("positions up to %d", r.Signed.To))
		r.Signed.trust.addCheckpointRows(t, &r.Signed.Checkpoint, r.ErasuresSince)
	}
	if len(r.Faults) > 0 {
		t.row("")
		t.row("FAULT", "POSITIONS", "SEAL", "DETAIL")
	}
	for _, f := range r.Faults {
		t.row(f.Kind, fmt.Sprintf("%d-%d", f.From, f.To), f.Seal, terminalSafe(f.Detail))
	}
}
