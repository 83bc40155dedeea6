// Package brokerlog connects package archive to a broker over HTTP. The rules are those of package archive:
// this one carries its questions and plans to the broker, within the limits of the API.
package brokerlog

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"iter"
	"slices"

	"leat/api"
	"leat/api/client"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
)

// Log is the archive.ErasingLog of a broker.
type Log struct{ Broker *client.Client }

// Database asks which copy of its log the broker serves.
func (l Log) Database(ctx context.Context) (archive.Database, error) {
	status, err := l.Broker.Status(ctx)
	if err != nil {
		return archive.Database{}, err
	}
	which := status.Copy
	if which == nil {
		return archive.Database{}, errors.New("the broker's status does not identify its database")
	}
	db := archive.Database{ID: which.ID, Now: status.Database.Now}
	if which.NeedsTakeover {
		db.Forked = which.Position
	} else if which.TakenOverAt != nil {
		db.TakenOverAt = *which.TakenOverAt
	}
	return db, nil
}

// Seal implements archive.Source.
func (l Log) Seal(ctx context.Context) (domain.Position, error) {
	result, err := l.Broker.SealLog(ctx)
	if err != nil || result.Seal == nil {
		return 0, err
	}
	return result.Seal.To, nil
}

// Verify implements archive.Source.
func (l Log) Verify(ctx context.Context, after domain.ChainPoint) (domain.ChainPage, error) {
	cursor := ""
	if after.To > 0 {
		cursor = after.String()
	}
	got, err := l.Broker.VerifyLog(ctx, cursor, "")
	page := domain.ChainPage{
		Begin: domain.ChainPoint{To: got.From - 1}, End: domain.ChainPoint{To: got.To, Seal: got.Seal},
		Seals: got.Seals, Events: got.Events, Settled: got.SettledPosition, More: got.NextCursor != "", Missing: got.Missing,
	}
	for _, f := range got.Faults {
		page.Faults = append(page.Faults, domain.ChainFault{From: f.From, To: f.To, Detail: f.Detail})
	}
	if err != nil || got.Seals == 0 {
		return page, err
	}
	err = errors.Join(page.Begin.Digest.UnmarshalText([]byte(got.Previous)), page.End.Digest.UnmarshalText([]byte(got.Digest)))
	return page, err
}

// Copy implements archive.Source. It reads across gaps of the log, because the seals show whether events were removed.
func (l Log) Copy(ctx context.Context, w io.Writer, from, to domain.Position, kept bool) error {
	_, err := l.Broker.CopyEvents(ctx, w, client.EventsFilter{From: from, To: to, Kept: kept, AcrossGaps: true}, client.CopyConfig{})
	return err
}

// Transactions implements archive.Source.
func (l Log) Transactions(ctx context.Context, from, to domain.Position) ([][2]domain.Position, error) {
	got, err := l.Broker.LogTransactions(ctx, from, to)
	return got.Spans, err
}

// Segments implements archive.Source.
func (l Log) Segments(ctx context.Context, after, to domain.Position) ([]json.RawMessage, error) {
	got, err := l.Broker.LogSegments(ctx, after+1, to)
	return got.Segments, err
}

// Events implements archive.Source. Without a position it names the beginning of the log, because the broker would otherwise
// search its own archive too.
func (l Log) Events(ctx context.Context, kind domain.Kind, from domain.Position) iter.Seq2[api.Event, error] {
	if from == 0 {
		log, err := l.Broker.Log(ctx)
		if err != nil {
			return func(yield func(api.Event, error) bool) { yield(api.Event{}, err) }
		}
		from = log.Begin
	}
	return l.Broker.StreamEvents(ctx, client.EventsFilter{From: from, Kinds: []domain.Kind{kind}, AcrossGaps: true})
}

// Note implements archive.Source.
func (l Log) Note(ctx context.Context, r eventstore.ArchivedRange) error {
	_, err := l.Receipt(ctx, r)
	return err
}

// Receipt implements archive.ErasingLog.
func (l Log) Receipt(ctx context.Context, r eventstore.ArchivedRange) (string, error) {
	noted, err := l.Broker.NoteArchive(ctx, api.ArchivedRange{
		From: r.From, To: r.To, Events: r.Events, File: r.File, SHA256: r.SHA256.String(), Digest: r.Digest.String(), Erased: r.Erased,
	})
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == domain.InvalidField {
		return "", domain.NewError(p.Code, "%s", p.Detail)
	}
	return noted.Receipt, err
}

// Erase asks the broker to erase messages. It ignores the actor argument, because the broker records the authenticated user.
func (l Log) Erase(ctx context.Context, _, reason string, ids []domain.MessageID) error {
	_, err := l.eraseAll(ctx, ids, reason)
	return err
}

// EraseResidues erases what archived messages have left in the log.
func (l Log) EraseResidues(ctx context.Context, _, reason string, residues []erasure.Residue) error {
	request := api.EraseRequest{Reason: reason}
	for _, r := range residues {
		request.Residues = append(request.Residues, api.Residue(r))
	}
	_, err := l.Broker.Erase(ctx, request, func(api.Erasure) {})
	return err
}

// eraseAll erases any number of messages.
func (l Log) eraseAll(ctx context.Context, all []domain.MessageID, reason string) (sum api.Erasure, err error) {
	for ids := range slices.Chunk(all, commands.MaxMessageIDs) {
		one, err := l.Broker.Erase(ctx, api.EraseRequest{MessageIDs: ids, Reason: reason}, func(api.Erasure) {})
		if err != nil {
			return sum, err
		}
		one.Messages += sum.Messages
		one.Snapshots += sum.Snapshots
		one.Purged += sum.Purged
		sum = one
	}
	return sum, nil
}

// Published implements archive.ErasingLog. It reads in ranges, so it may also visit events between the positions.
func (l Log) Published(ctx context.Context, positions []domain.Position, visit func(*api.Event)) (domain.Position, error) {
	log, err := l.Broker.Log(ctx)
	for err == nil && len(positions) > 0 {
		end := positions[0] + 10_000 // the range that one request covers
		kept := positions[0] < log.Begin
		if kept {
			end = min(end, log.Begin)
		}
		n, _ := slices.BinarySearch(positions, end)
		filter := client.EventsFilter{From: positions[0], To: positions[n-1], Kept: kept, Kinds: []domain.Kind{eventstore.MessagePublished}, AcrossGaps: true}
		for e, err := range l.Broker.StreamEvents(ctx, filter) {
			if err != nil {
				return 0, err
			}
			visit(&e)
		}
		positions = positions[n:]
	}
	return log.Begin, err
}

func hasCode(err error, code domain.Code) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Code == code
}
