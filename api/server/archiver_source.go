package server

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"slices"

	"leat/api"
	httpapi "leat/api/http"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/queries"
)

// logSource is the in-process archive.ErasingSource. It provides the same data that leat archive gets over HTTP.
type logSource struct {
	store    *eventstore.Store
	queries  *queries.Queries
	commands *commands.Broker
}

// concurrentSource lets the archiver write several files at once, and read their events only once.
type concurrentSource struct {
	logSource
	poolSize int
}

// Concurrency leaves most connections to the broker's clients.
func (s concurrentSource) Concurrency() int { return min(4, s.poolSize/4) }

// ArchiveIsBehind lets the archiver go on while it searches for an erasure.
func (s concurrentSource) ArchiveIsBehind(ctx context.Context) (bool, error) {
	state, err := s.queries.Archive(ctx)
	return state != nil && state.Behind, err
}

func (s concurrentSource) PlanExport(ctx context.Context, after domain.ChainPoint) (page domain.ChainPage, export eventstore.ExportFunc, err error) {
	if after.To == 0 {
		if after, err = s.store.ChainStart(ctx); err != nil {
			return page, nil, err
		}
	}
	return s.store.PlanExport(ctx, after)
}

func (s logSource) Seal(ctx context.Context) (domain.Position, error) {
	if err := s.store.SealAll(ctx, 0); err != nil {
		return 0, err
	}
	seal, _, err := s.store.LastSeal(ctx)
	if err != nil || seal == nil {
		return 0, err
	}
	return seal.To, nil
}

func (s logSource) Verify(ctx context.Context, after domain.ChainPoint) (page domain.ChainPage, err error) {
	if after.To == 0 {
		if after, err = s.store.ChainStart(ctx); err != nil {
			return page, err
		}
	}
	return s.store.VerifyChain(ctx, after, nil)
}

func (s logSource) Copy(ctx context.Context, w io.Writer, from, to domain.Position, kept bool) error {
	log, err := s.queries.ReadLog(ctx, queries.EventsFilter{From: from, To: to, Kept: kept, AcrossGaps: true})
	for lines := []byte{}; err == nil && !log.Done(); lines = lines[:0] {
		err = log.Next(ctx, func(e *queries.Event) {
			event := httpapi.EventOf(e)
			lines = event.AppendLine(lines)
		})
		if err == nil {
			_, err = w.Write(lines)
		}
	}
	return err
}

func (s logSource) Events(ctx context.Context, kind domain.Kind, from domain.Position) iter.Seq2[api.Event, error] {
	return func(yield func(api.Event, error) bool) {
		for filter := (queries.EventsFilter{From: from, Kinds: []domain.Kind{kind}, AcrossGaps: true}); ; {
			page, next, err := s.queries.Events(ctx, filter)
			if err != nil {
				yield(api.Event{}, err)
				return
			}
			for i := range page {
				if !yield(httpapi.EventOf(&page[i]), nil) {
					return
				}
			}
			filter.Cursor = next
			if next == "" {
				return
			}
		}
	}
}

func (s logSource) Published(ctx context.Context, positions []domain.Position, visit func(*api.Event)) (domain.Position, error) {
	log, err := (&eventstore.Retention{Store: s.store}).State(ctx)
	for i := 0; err == nil && i < len(positions); i++ {
		var found []queries.Event
		found, _, err = s.queries.Events(ctx, queries.EventsFilter{From: positions[i], To: positions[i], Kept: positions[i] < log.Begin, AcrossGaps: true})
		if len(found) > 0 && found[0].Kind == eventstore.MessagePublished {
			visit(new(httpapi.EventOf(&found[0])))
		}
	}
	return log.Begin, err
}

func (s logSource) Transactions(ctx context.Context, from, to domain.Position) ([][2]domain.Position, error) {
	return s.store.Transactions(ctx, from, to)
}

func (s logSource) Segments(ctx context.Context, after, to domain.Position) ([]json.RawMessage, error) {
	return s.store.ExportSegments(ctx, after, to)
}

func (s logSource) Note(ctx context.Context, r eventstore.ArchivedRange) error {
	_, err := s.store.NoteArchive(ctx, "leat", r)
	return err
}

func (s logSource) Erase(ctx context.Context, actor, reason string, ids []domain.MessageID) error {
	for some := range slices.Chunk(ids, commands.MaxMessageIDs) {
		if _, err := s.commands.Erase(ctx, commands.EraseRequest{IDs: some, Actor: actor, Reason: reason, LogOnly: true}); err != nil {
			return err
		}
	}
	return nil
}

func (s logSource) EraseResidues(ctx context.Context, actor, reason string, residues []erasure.Residue) error {
	_, err := s.commands.Erase(ctx, commands.EraseRequest{Residues: residues, Actor: actor, Reason: reason})
	return err
}

func (s logSource) NoteRewrites(ctx context.Context, rewrites json.RawMessage) error {
	return s.store.NoteRewrites(ctx, rewrites)
}

// enableArchiveFallback makes message queries and proofs fall back to the archive for events that retention has dropped.
func (b *broker) enableArchiveFallback(ctx context.Context, location string) error {
	if location == "" || location == ArchiveOff {
		return nil
	}
	reader, err := archive.NewReader(ctx, location)
	if err != nil {
		return fmt.Errorf("open the archive: %w", err)
	}
	b.queries.ContinueInto(reader)
	b.store.Archive = reader
	return nil
}
