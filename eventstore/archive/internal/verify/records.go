package verify

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// bookkeepingEvents collects an archive's bookkeeping events: rewrites, archived ranges, retention and restores.
type bookkeepingEvents struct {
	chain             eventstore.OfflineChain
	erasures          tree.Erasures
	rewrites          map[tree.Rewrite]bool                      // rewrites recorded in log.resealed events
	rangesByChecksum  map[domain.Digest]eventstore.ArchivedRange // data of the log.archived events, by file checksum
	rewrittenFileEnds map[domain.Position]bool                   // end positions of the archived files that were rewritten
	drops             map[domain.Position]logDroppedData
	droppedTo         domain.Position      // the end of what retention has dropped
	lastRestore       domain.Position      // the last log.restored event
	Missing           [][2]domain.Position // what restores have gone on without
}

// logDroppedData is the data of a log.dropped event.
type logDroppedData struct {
	To   domain.Position `json:"to"`
	Kept []domain.Block  `json:"kept"`
}

func newRecords() bookkeepingEvents {
	return bookkeepingEvents{
		rewrites: map[tree.Rewrite]bool{}, rangesByChecksum: map[domain.Digest]eventstore.ArchivedRange{},
		rewrittenFileEnds: map[domain.Position]bool{}, drops: map[domain.Position]logDroppedData{},
	}
}

func (r *bookkeepingEvents) addEvent(e *wire.Event) (err error) {
	switch domain.Kind(e.Kind) {
	case eventstore.LogArchived:
		var file eventstore.ArchivedRange
		err = json.Unmarshal(e.Data, &file)
		r.rangesByChecksum[file.SHA256] = file
		r.rewrittenFileEnds[file.To] = r.rewrittenFileEnds[file.To] || file.Erased > 0
	case eventstore.LogResealed:
		var data tree.Resealed
		err = json.Unmarshal(e.Data, &data)
		for _, rewrite := range data.Rewrites {
			r.rewrites[rewrite] = true
		}
	case eventstore.LogDropped:
		var d logDroppedData
		err = json.Unmarshal(e.Data, &d)
		if d.To < e.Position {
			r.drops[e.Position] = d
			r.droppedTo = max(r.droppedTo, d.To)
		}
	case eventstore.LogRestored:
		var data struct {
			Missing [][2]domain.Position `json:"missing"`
		}
		err = json.Unmarshal(e.Data, &data)
		r.lastRestore = e.Position
		if data.Missing != nil { // it repeats the gaps of earlier restores
			r.Missing = data.Missing
		}
	default:
		r.erasures.Note(e)
		err = r.chain.Note(e)
	}
	return err
}

// checkReceipts accepts the broker's erasure receipt for a file in place of the erasure events. An archive lacks those
// if the log no longer appends to it.
func (v *Verifier) checkReceipts(context.Context) error {
	for i := range v.manifest.Files {
		f := &v.manifest.Files[i]
		if f.Receipt == "" {
			continue
		}
		if err := v.Keys.CheckReceipt(f.Receipt, f.SHA256); err != nil {
			return v.fileChangedError(i, "%w", err)
		}
		if v.Keys == nil {
			v.Result.UncheckedReceipts = append(v.Result.UncheckedReceipts, f.Name)
		}
		v.rangesByChecksum[f.SHA256] = f.Archived()
		if v.Checkpoint != nil {
			*v.Result.ErasuresSince++
		}
	}
	return nil
}

// mayLackErasure reports whether a rewritten field may legitimately have no matching erasure event in the archive. A
// restore may have undone that event, or retention may have dropped it before archiving began. Also, edits to events
// that the log had already dropped are listed in no erasure event, and carry no reference to one.
func (v *Verifier) mayLackErasure(c *tree.Claim) bool {
	return c.Position <= v.lastRestore || c.Position <= v.droppedTo && c.Marker < v.Result.From
}

// checkRewrittenFields verifies that a recorded erasure justifies every rewritten field in the archive. If the new value cannot
// be derived from the erasure alone, the log must also have recorded that value or the rewritten file's checksum,
// because the archive hashes rewritten fields with its own salts.
func (v *Verifier) checkRewrittenFields(context.Context) error {
	for i := range v.manifest.Files {
		f := &v.manifest.Files[i]
		claims := v.rewriteClaimsByFile[i]
		for n := range claims {
			c := &claims[n]
			if n == 0 || claims[n-1].Position != c.Position {
				v.Result.Erased++
			}
			accounted := v.erasures.Account(c) > 0
			confirmed := v.rewrites[c.Rewrite] || v.rangesByChecksum[f.SHA256].Erased > 0
			switch {
			case accounted && (confirmed || !c.Partial), confirmed && (v.mayLackErasure(c) || f.Receipt != ""):
			case c.Position < v.damagedTo: // the erasure's events may be in a damaged file
			case (accounted || c.Marker == 0) && f.Kept() && f.Erased > 0 && !v.rewrittenFileEnds[f.To]:
				v.markUnproven(f) // unproven, but no error: release 1.2.0 did not log rewrites of files of compacted events
			case accounted:
				v.noteUnrecorded(c, fmt.Errorf("%s has a rewritten %s in event %d that the log does not confirm", f.Name, c.Field, c.Position))
			case c.Marker == 0 || c.Marker > v.Result.To:
				v.noteUnrecorded(c, fmt.Errorf("in %s, %w", f.Name, c.Unaccounted()))
			default:
				v.Doubt = c.Position
				return fmt.Errorf("%s was changed, or leat archive has to run again: %w", f.Name, c.Unaccounted())
			}
		}
	}
	return nil
}

// UnrecordedError means that an archive is intact, except for blanked fields whose erasure may be recorded after its end. New files
// are copied from a log that is already erased, so an archive that is behind looks like this. But so does one in which somebody
// has blanked them.
type UnrecordedError struct {
	first    error           // about the first such field
	position domain.Position // of its event
	fields   int
	end      domain.Position // of the archive
	erasure  domain.Position // the last message.erased event that such a field names, or 0
}

func (e *UnrecordedError) Error() string {
	cause := "perhaps before the record of an erasure that its files already show"
	if e.erasure > e.end {
		cause = fmt.Sprintf("before the erasure at position %d that its files already show", e.erasure)
	}
	return fmt.Sprintf("the archive ends at position %d, %s. That is normal while it is behind, or after an interrupted run. "+
		"No other change was found, but the erased fields cannot be verified (%d in all; %v). "+
		"If the database still exists, let the broker catch up or run leat archive again: if this error remains, the archive was changed. "+
		"If the database is lost and you know of the erasure, use leat restore --reseal, and then repeat the erasure",
		e.end, cause, e.fields, e.first)
}

func (v *Verifier) noteUnrecorded(c *tree.Claim, reason error) {
	if v.unrecorded == nil {
		v.unrecorded = &UnrecordedError{first: reason, position: c.Position, end: v.Result.To}
	}
	v.unrecorded.fields++
	v.unrecorded.erasure = max(v.unrecorded.erasure, c.Marker)
}

// verdict adds the unrecorded erasures to the result of the other checks. They must not excuse another fault.
func (v *Verifier) verdict(other error) error {
	switch {
	case v.unrecorded == nil:
		return other
	case other != nil:
		v.Doubt = min(v.Doubt, v.unrecorded.position)
		return errors.Join(other, v.unrecorded.first)
	default:
		v.Doubt = v.unrecorded.position
		return v.unrecorded
	}
}
