// Package writer copies the log to files, repairs damaged ones, and removes what killed runs have left behind.
package writer

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"

	"leat/eventstore"
	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

// Source is a broker with the log to archive. If it also has the method Database (see archive.Database), it
// writes only to the archives that its database owns.
type Source interface {
	// Seal extends the log's hash chain over new events, and returns the last position that it covers.
	Seal(ctx context.Context) (domain.Position, error)
	// Verify verifies the next page of the log's hash chain. The zero point stands for its beginning.
	Verify(ctx context.Context, after domain.ChainPoint) (domain.ChainPage, error)
	// Copy writes the events of a range, one per line. kept means that retention has compacted the range, so only some
	// events remain. If to is 0, it copies to the end of the log.
	Copy(ctx context.Context, w io.Writer, from, to domain.Position, kept bool) error
	// Transactions returns the first and last positions of the transactions that begin in a range (see
	// eventstore.Store.Transactions).
	Transactions(ctx context.Context, from, to domain.Position) ([][2]domain.Position, error)
	// Segments returns the first page of Merkle tree segments for the positions in (after, to] (see
	// eventstore.Store.ExportSegments).
	Segments(ctx context.Context, after, to domain.Position) ([]json.RawMessage, error)
	// Events yields the events of a kind from a position on.
	Events(ctx context.Context, kind domain.Kind, from domain.Position) iter.Seq2[wire.Event, error]
	// Note records in the log that a range has been archived (see eventstore.Store.NoteArchive).
	Note(ctx context.Context, r eventstore.ArchivedRange) error
}

// CatchUp seals the log and archives its new events, but leaves the erasures to a later run.
func CatchUp(ctx context.Context, m *layout.Manifest, from Source, dir storage.Store, progress func(done, end domain.Position)) error {
	return CatchUpAs(ctx, m, from, dir, "", progress)
}

// CatchUpAs is CatchUp with a format for the new files. "" stands for that of the last file.
func CatchUpAs(ctx context.Context, m *layout.Manifest, from Source, dir storage.Store, format codec.Format, progress func(done, end domain.Position)) error {
	sealed, err := from.Seal(ctx)
	if err == nil {
		_, err = Extend(ctx, m, from, dir, cmp.Or(format, m.LastFormat()), Goal{Sealed: sealed}, progress)
	}
	return err
}

// VerifyPage verifies the next page of the hash chain, and returns any fault as an error.
func VerifyPage(ctx context.Context, from Source, after domain.ChainPoint) (domain.ChainPage, error) {
	page, err := from.Verify(ctx, after)
	return page, cmp.Or(err, faultError(page.Faults))
}

func faultError(faults []domain.ChainFault) error {
	if len(faults) == 0 {
		return nil
	}
	f := faults[0]
	return fmt.Errorf("the log differs from its seals, or the archive belongs to another log: positions %d to %d: %s", f.From, f.To, f.Detail)
}

// exportingSource is a Source that can verify and copy events in one read (see eventstore.Store.PlanExport).
type exportingSource interface {
	PlanExport(ctx context.Context, after domain.ChainPoint) (domain.ChainPage, eventstore.ExportFunc, error)
}

// NextPage checks that the next page of the hash chain continues from a point. It also verifies the page's events, unless it
// returns a function that does so.
func NextPage(ctx context.Context, from Source, after domain.ChainPoint) (domain.ChainPage, eventstore.ExportFunc, error) {
	if source, ok := from.(exportingSource); ok {
		return source.PlanExport(ctx, after)
	}
	page, err := from.Verify(ctx, after)
	return page, nil, err
}

// Note appends a log.archived event about a file.
func Note(ctx context.Context, from Source, f *layout.File) error {
	if f.Kept() && f.Erased == 0 { // compacted events need no log.archived event: their digests are in log.dropped
		return nil
	}
	if err := from.Note(ctx, f.Archived()); err != nil {
		return fmt.Errorf("note the file %s in the log: %w", f.Name, err)
	}
	return nil
}

// IsDropped reports whether an error means that the broker does not know a sealed range, presumably because retention has
// dropped it from the log. If the real cause is that the archive belongs to another log, the next verification detects
// that.
func IsDropped(err error) bool {
	return errors.Is(err, &domain.Error{Code: domain.InvalidField})
}

// errChangedMeanwhile means that the copied events may not fit the salts of their tree.
var errChangedMeanwhile = errors.New("an erasure or retention has changed them meanwhile: run the command again")

// maxCopyAttempts is how often events that keep changing are read.
const maxCopyAttempts = 5

// copyFromLog copies the file's events and its tree from the log. first is set for the archive's first file. export is nil
// if the events are already verified.
//
// Both are read before the upload begins. An erasure after that reaches the file as it reaches any older one.
func copyFromLog(ctx context.Context, f *layout.File, from Source, export eventstore.ExportFunc, dir storage.Store, events int64, first bool) error {
	f.Name = f.WantedName()
	var t layout.TreeFile
	if !f.Kept() {
		if err := readTxBoundsAndSeals(ctx, f, from, &t); err != nil {
			return err
		}
	}
	lines := func(w io.Writer) (err error) {
		if export != nil {
			t.Segments, err = exportEvents(ctx, w, f, from, export, first)
		} else {
			t.Segments, err = copyEvents(ctx, w, f, from, first)
		}
		return err
	}
	err := f.Pack(dir, events, lines)
	for attempts := 1; errors.Is(err, errChangedMeanwhile) && attempts < maxCopyAttempts; attempts++ {
		err = f.Pack(dir, events, lines)
	}
	if err != nil {
		return err
	}
	return f.SaveTree(dir, &t)
}

// exportEvents verifies and writes the events of a file, and returns its segments.
func exportEvents(ctx context.Context, w io.Writer, f *layout.File, from Source, export eventstore.ExportFunc, first bool) (dropped []tree.Stored, err error) {
	if first {
		if dropped, err = readSegments(ctx, from, &layout.File{To: f.From - 1}, true); err != nil {
			return nil, err
		}
	}
	own, faults, err := export(ctx, w)
	return append(dropped, own...), cmp.Or(err, faultError(faults))
}

// copyEvents writes the events of a file, and returns its segments. These come from separate requests, so it reads them
// before and after the events.
func copyEvents(ctx context.Context, w io.Writer, f *layout.File, from Source, first bool) ([]tree.Stored, error) {
	before, err := readSegments(ctx, from, f, first)
	if err != nil {
		return nil, err
	}
	if err := from.Copy(ctx, w, f.From, f.To, f.Kept()); err != nil {
		return nil, err
	}
	after, err := readSegments(ctx, from, f, first)
	if err == nil && !sameSalts(before, after) {
		return nil, errChangedMeanwhile
	}
	return after, err
}

// readTxBoundsAndSeals fetches two things from the log that a restore needs: the file's transaction boundaries, and its sealed
// ranges whose log.sealed events lie beyond the file.
func readTxBoundsAndSeals(ctx context.Context, f *layout.File, from Source, t *layout.TreeFile) error {
	spans, err := from.Transactions(ctx, f.From, f.To)
	if err != nil {
		return err
	}
	ranges := make([]string, len(spans))
	for i, span := range spans {
		ranges[i] = fmt.Sprintf("[%d,%d)", span[0], span[1])
	}
	f.Transactions = "{" + strings.Join(ranges, ",") + "}"
	t.Seals = map[domain.Position]domain.Seal{}
	f.SealEnds = nil
	for e, err := range from.Events(ctx, eventstore.LogSealed, f.To+1) {
		if err != nil {
			return err
		}
		var seal domain.Seal
		if err := json.Unmarshal(e.Data, &seal); err != nil {
			return err
		}
		t.Seals[e.Position] = seal
		if e.Position >= f.Seal {
			break
		}
		f.SealEnds = append(f.SealEnds, seal.To)
	}
	return nil
}

// readSegments asks the broker for the Merkle tree segments of a file. first is set for the archive's first file.
func readSegments(ctx context.Context, from Source, f *layout.File, first bool) (all []tree.Stored, err error) {
	after := f.From - 1
	if first {
		after = 0
	}
	for after < f.To {
		page, err := from.Segments(ctx, after, f.To)
		if err != nil || len(page) == 0 {
			return all, err
		}
		for _, text := range page {
			var s tree.Stored
			if err := json.Unmarshal(text, &s); err != nil {
				return nil, err
			}
			open, err := tree.Open(s)
			if err != nil {
				return nil, err
			}
			// Assign each Merkle segment to the file in which it starts, because a compacted one may extend into the
			// next file.
			after = s.To
			if (first || open.Start() >= f.From) && open.Start() <= f.To {
				all = append(all, s)
			}
		}
	}
	return all, nil
}

// AddTrees recreates the files that have no Merkle tree although the log has one. Older releases write such files.
func AddTrees(ctx context.Context, m *layout.Manifest, from Source, dir storage.Store) error {
	if !slices.ContainsFunc(m.Files, func(f layout.File) bool { return !f.Tree }) {
		return nil
	}
	dropped, err := LastDropped(ctx, from)
	if err != nil {
		return err
	}
	for i, f := range m.Files {
		if f.Tree || f.From <= dropped {
			continue
		}
		segments, err := readSegments(ctx, from, &f, false)
		if err != nil {
			return err
		} else if len(segments) == 0 {
			continue
		}
		if err := recopyFileFromLog(ctx, m, from, dir, i); err != nil {
			return err
		}
	}
	return nil
}

func sameSalts(a, b []tree.Stored) bool {
	return slices.EqualFunc(a, b, func(a, b tree.Stored) bool {
		return slices.Equal(a.Salts, b.Salts) && len(a.Rewrites) == len(b.Rewrites)
	})
}
