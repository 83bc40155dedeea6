// Package brokerlog connects package archive to a broker of any release over HTTP. The rules are those of package archive:
// this one carries its questions and plans to the broker, within the limits of the API.
package brokerlog

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"iter"
	"net/http"
	"slices"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/oldbroker"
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
	db := archive.Database{Now: status.Database.Now}
	if which := status.Copy; which != nil {
		db.ID = which.ID
		if which.NeedsTakeover {
			db.Forked = which.Position
		} else if which.TakenOverAt != nil {
			db.TakenOverAt = *which.TakenOverAt
		}
	} else if status.Archive != nil && status.Archive.NeedsTakeover && status.Restored != nil { // a broker of 1.4.0
		db.Forked = status.Restored.Position
	}
	return db, err
}

// Seal implements archive.Source.
func (l Log) Seal(ctx context.Context) (eventstore.Position, error) {
	result, err := l.Broker.SealLog(ctx)
	if err != nil || result.Seal == nil {
		return 0, err
	}
	return result.Seal.To, nil
}

// Verify implements archive.Source.
func (l Log) Verify(ctx context.Context, after eventstore.ChainPoint) (eventstore.ChainPage, error) {
	cursor := ""
	if after.To > 0 {
		cursor = after.String()
	}
	got, err := l.Broker.VerifyLog(ctx, cursor, "")
	page := eventstore.ChainPage{
		Begin: eventstore.ChainPoint{To: got.From - 1}, End: eventstore.ChainPoint{To: got.To, Seal: got.Seal},
		Seals: got.Seals, Events: got.Events, Settled: got.SettledPosition, More: got.NextCursor != "", Missing: got.Missing,
	}
	for _, f := range got.Faults {
		page.Faults = append(page.Faults, eventstore.ChainFault{From: f.From, To: f.To, Detail: f.Detail})
	}
	if err != nil || got.Seals == 0 {
		return page, err
	}
	err = errors.Join(page.Begin.Digest.UnmarshalText([]byte(got.Previous)), page.End.Digest.UnmarshalText([]byte(got.Digest)))
	return page, err
}

// Copy implements archive.Source.
func (l Log) Copy(ctx context.Context, w io.Writer, from, to eventstore.Position, kept bool) error {
	filter := client.EventsFilter{From: from, To: to, Kept: kept}
	_, err := l.Broker.CopyEvents(ctx, w, filter, client.CopyConfig{})
	if filter.AcrossGaps = isGapError(err); filter.AcrossGaps {
		_, err = l.Broker.CopyEvents(ctx, w, filter, client.CopyConfig{})
	}
	return err
}

// Transactions implements archive.Source.
func (l Log) Transactions(ctx context.Context, from, to eventstore.Position) ([][2]eventstore.Position, error) {
	got, err := l.Broker.LogTransactions(ctx, from, to)
	if isOldBrokerError(err) {
		return nil, nil
	}
	return got.Spans, err
}

// Segments returns the parts of the log's Merkle tree in a range, or nil if the broker has none.
func (l Log) Segments(ctx context.Context, after, to eventstore.Position) ([]json.RawMessage, error) {
	got, err := l.Broker.LogSegments(ctx, after+1, to)
	if isOldBrokerError(err) {
		return nil, nil
	}
	return got.Segments, err
}

// Events implements archive.Source.
func (l Log) Events(ctx context.Context, kind eventstore.Kind, from eventstore.Position) iter.Seq2[api.Event, error] {
	return l.streamAcrossGaps(ctx, client.EventsFilter{From: from, Kinds: []eventstore.Kind{kind}})
}

// Note implements archive.Source.
func (l Log) Note(ctx context.Context, r eventstore.ArchivedRange) error {
	_, err := l.Receipt(ctx, r)
	return err
}

// Receipt implements archive.ReceiptSource.
func (l Log) Receipt(ctx context.Context, r eventstore.ArchivedRange) (string, error) {
	noted, err := l.Broker.NoteArchive(ctx, api.ArchivedRange{
		From: r.From, To: r.To, Events: r.Events, File: r.File, SHA256: r.SHA256.String(), Digest: r.Digest.String(), Erased: r.Erased,
	})
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == eventstore.InvalidField {
		return "", eventstore.NewError(p.Code, "%s", p.Detail)
	}
	return noted.Receipt, err
}

// maxJSONPosition is the greatest position that JSON can hold.
const maxJSONPosition = 1<<53 - 1

// Erase asks the broker to erase the given messages and routing keys. It ignores the actor argument, because the broker
// records the authenticated user.
func (l Log) Erase(ctx context.Context, _, reason string, ids []eventstore.MessageID, keys []erasure.Key) error {
	if _, err := l.eraseAll(ctx, ids, reason); err != nil {
		return err
	}
	for _, k := range keys { // erase only the keys: a From beyond the log's end selects no message
		_, err := l.Broker.Erase(ctx, api.EraseRequest{Channel: k.Channel, RoutingKey: &k.Name, From: maxJSONPosition, Reason: reason}, func(api.Erasure) {})
		if err != nil && !hasCode(err, eventstore.ChannelNotFound) {
			return err
		}
	}
	return nil
}

// EraseResidues erases what archived messages have left in the log.
func (l Log) EraseResidues(ctx context.Context, _, reason string, residues []erasure.Residue) error {
	request := api.EraseRequest{Reason: reason}
	for _, r := range residues {
		request.Residues = append(request.Residues, api.Residue(r))
	}
	_, err := l.Broker.Erase(ctx, request, func(api.Erasure) {})
	if isOldBrokerError(err) {
		return errors.ErrUnsupported
	}
	return err
}

// eraseAll erases any number of messages.
func (l Log) eraseAll(ctx context.Context, all []eventstore.MessageID, reason string) (sum api.Erasure, err error) {
	for ids := range slices.Chunk(all, commands.MaxMessageIDs) {
		one, err := l.Broker.Erase(ctx, api.EraseRequest{MessageIDs: ids, Reason: reason}, func(api.Erasure) {})
		if err != nil {
			return sum, err
		}
		one.Messages += sum.Messages
		one.Purged += sum.Purged
		sum = one
	}
	return sum, nil
}

// Published implements archive.ErasingLog. It reads in ranges, so it may also visit events between the positions.
func (l Log) Published(ctx context.Context, positions []eventstore.Position, visit func(*api.Event)) (eventstore.Position, error) {
	log, err := l.Broker.Log(ctx)
	for err == nil && len(positions) > 0 {
		end := positions[0] + 10_000 // the range that one request covers
		kept := positions[0] < log.Begin
		if kept {
			end = min(end, log.Begin)
		}
		n, _ := slices.BinarySearch(positions, end)
		filter := client.EventsFilter{From: positions[0], To: positions[n-1], Kept: kept, Kinds: []eventstore.Kind{eventstore.MessagePublished}}
		for e, err := range l.streamAcrossGaps(ctx, filter) {
			if err != nil {
				return 0, err
			}
			visit(&e)
		}
		positions = positions[n:]
	}
	return log.Begin, err
}

func hasCode(err error, code eventstore.Code) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Code == code
}

// isOldBrokerError reports whether the broker is too old for a request.
func isOldBrokerError(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && (p.Status == http.StatusNotFound || p.Code == eventstore.UnknownField)
}

// streamAcrossGaps yields events, also across gaps of the log.
func (l Log) streamAcrossGaps(ctx context.Context, filter client.EventsFilter) iter.Seq2[api.Event, error] {
	return func(yield func(api.Event, error) bool) {
		for e, err := range l.Broker.StreamEvents(ctx, filter) {
			if filter.AcrossGaps = isGapError(err); filter.AcrossGaps {
				l.Broker.StreamEvents(ctx, filter)(yield)
			}
			if filter.AcrossGaps || !yield(e, err) {
				return
			}
		}
	}
}

// isGapError reports whether a broker has refused to read across a gap of its log. Older brokers reject acrossGaps, so it is
// sent only then. The seals still show whether events were removed.
func isGapError(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && oldbroker.Subcode(p) == domain.SubcodeGap
}
