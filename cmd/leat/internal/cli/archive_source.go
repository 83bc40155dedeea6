package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"

	"leat/api"
	"leat/api/client"
	"leat/eventstore"
)

// archiveSource is an archive.Source that asks a broker over HTTP.
type archiveSource struct{ broker *client.Client }

// MayWrite prevents a restored copy of a database from being archived into the original's continuous archive.
func (s archiveSource) MayWrite(ctx context.Context, location string) error {
	status, err := s.broker.Status(ctx)
	if _, refused := errors.AsType[*api.Problem](err); refused { // archiving must work even if the status is forbidden or unavailable
		return nil
	}
	if a := status.Archive; a != nil && a.NeedsTakeover && a.Location == location {
		return errNeedsTakeover(location)
	}
	return err
}

func errNeedsTakeover(location string) error {
	return fmt.Errorf("the broker's database is a copy of the one that writes %s: if it replaces the original, run leat archive --takeover", location)
}

func (s archiveSource) Seal(ctx context.Context) (eventstore.Position, error) {
	result, err := s.broker.SealLog(ctx)
	if err != nil || result.Seal == nil {
		return 0, err
	}
	return result.Seal.To, nil
}

func (s archiveSource) Verify(ctx context.Context, after eventstore.ChainPoint) (eventstore.ChainPage, error) {
	cursor := ""
	if after.To > 0 {
		cursor = after.String()
	}
	got, err := s.broker.VerifyLog(ctx, cursor, "")
	page := eventstore.ChainPage{
		Begin: eventstore.ChainPoint{To: got.From - 1}, End: eventstore.ChainPoint{To: got.To, Seal: got.Seal},
		Seals: got.Seals, Events: got.Events, Settled: got.SettledPosition, More: got.NextCursor != "",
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

func (s archiveSource) Copy(ctx context.Context, w io.Writer, from, to eventstore.Position, kept bool) error {
	_, err := s.broker.CopyEvents(ctx, w, client.EventsFilter{From: from, To: to, Kept: kept}, client.CopyConfig{})
	return err
}

func (s archiveSource) Transactions(ctx context.Context, from, to eventstore.Position) ([][2]eventstore.Position, error) {
	got, err := s.broker.LogTransactions(ctx, from, to)
	if p, ok := errors.AsType[*api.Problem](err); ok && (p.Status == http.StatusNotFound || p.Code == eventstore.UnknownField) { // an older broker lacks this route
		return nil, nil
	}
	return got.Spans, err
}

func (s archiveSource) Segments(ctx context.Context, after, to eventstore.Position) ([]json.RawMessage, error) {
	got, err := s.broker.LogSegments(ctx, after+1, to)
	if p, ok := errors.AsType[*api.Problem](err); ok && (p.Status == http.StatusNotFound || p.Code == eventstore.UnknownField) { // an older broker lacks this route
		return nil, nil
	}
	return got.Segments, err
}

func (s archiveSource) Events(ctx context.Context, kind eventstore.Kind, from eventstore.Position) iter.Seq2[api.Event, error] {
	return s.broker.StreamEvents(ctx, client.EventsFilter{From: from, Kinds: []eventstore.Kind{kind}})
}

func (s archiveSource) Note(ctx context.Context, r eventstore.ArchivedRange) error {
	_, err := s.Receipt(ctx, r)
	return err
}

func (s archiveSource) Receipt(ctx context.Context, r eventstore.ArchivedRange) (string, error) {
	noted, err := s.broker.NoteArchive(ctx, api.ArchivedRange{
		From: r.From, To: r.To, Events: r.Events, File: r.File, SHA256: r.SHA256.String(), Digest: r.Digest.String(), Erased: r.Erased,
	})
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == eventstore.InvalidField {
		return "", eventstore.NewError(p.Code, "%s", p.Detail)
	}
	return noted.Receipt, err
}
