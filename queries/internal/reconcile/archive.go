package reconcile

import (
	"context"
	"slices"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/eventstore/wire"
	"leat/queries/internal/history"
	"leat/queries/internal/record"
)

// archivedHorizon returns the cutoff for reconciling from an archive, which is the archive's end. The time of the last archived
// events stands in for the current time, because the archive cannot tell what happened later.
func archivedHorizon(a *history.Archive) (horizon, error) {
	end, at, err := a.Files.End()
	return horizon{Judged: end, Seen: a.End, Now: at.UnixMicro()}, err
}

// archivedEffectLog reads the events for a reconciliation from an archive. It implements effectLog.
type archivedEffectLog struct {
	*history.Archive
	history.Range
	cutoff   domain.Position
	live     *liveEffectLog // source of the events after the archive's end; nil without a database
	channels map[*archive.Channel]*channelIncarnation
}

func newArchivedEffectLog(a *history.Archive, r history.Range, judged domain.Position, rest *liveEffectLog) *archivedEffectLog {
	return &archivedEffectLog{a, r, judged, rest, map[*archive.Channel]*channelIncarnation{}}
}

func (a *archivedEffectLog) arrivals(_ context.Context, channels []string, r history.Range, _ bool, visit func(*record.Event)) (domain.Position, error) {
	last := r.High
	begun := false
	err := a.Files.Arrivals(channels, r.Low, r.High, func(e *wire.Event) (bool, error) {
		if !begun {
			last = min(last, e.Position+reconcileWindowSize-1)
			begun = true
		}
		if e.Position <= last {
			visit(record.FromWire(e))
		}
		return e.Position < last, nil
	})
	return last, err
}

func (a *archivedEffectLog) arrivalsAt(_ context.Context, positions []domain.Position, _ bool, visit func(*record.Event)) error {
	for _, p := range positions {
		e, err := a.Files.Event(p)
		if err != nil {
			return err
		}
		if e != nil && (e.Kind == string(eventstore.MessagePublished) || e.Kind == string(eventstore.MessageCopied)) {
			visit(record.FromWire(e))
		}
	}
	return nil
}

func (a *archivedEffectLog) causalPairs(_ context.Context, ids []domain.MessageID, limit int) (claims []causalPair, err error) {
	effects, err := a.Files.Effects(ids, a.High, limit)
	for i := 0; err == nil && i < len(effects) && len(claims) < limit; i++ {
		var e *wire.Event
		if e, err = a.Files.Event(domain.Position(effects[i])); e == nil {
			continue
		}
		for _, cause := range record.ArrivalDataOf(&record.Event{Event: eventstore.Event{Data: e.Data}}).CausedBy {
			if _, wanted := slices.BinarySearch(ids, cause); wanted {
				claims = append(claims, causalPair{cause, effects[i]})
			}
		}
	}
	return claims, err
}

func (a *archivedEffectLog) eachStateChange(_ context.Context, c *channelIncarnation, nodes []*effectNode, deliveries bool, visit func(*record.Event)) error {
	ids := make([]domain.MessageID, len(nodes))
	for i, n := range nodes {
		ids[i] = n.id
	}
	var last domain.Position // for deduplication: the archive returns an event once per message in it
	return a.Files.Naming(ids, a.High, func(_ domain.MessageID, e *wire.Event) bool {
		kind := domain.Kind(e.Kind)
		if e.Position != last && e.Channel == c.name && (stateByEventKind[kind] != "" || deliveries && kind == eventstore.MessageDelivered) {
			visit(record.FromWire(e))
		}
		last = e.Position
		return true
	})
}

// channelOf returns an archived message's channel. It prefers the database's catalog, if available, because the channel
// may have changed or been deleted since the events were archived.
func (a *archivedEffectLog) channelOf(ctx context.Context, m *arrival) (*channelIncarnation, error) {
	found, err := a.Files.Channel(m.channelName, m.position)
	if c := a.channels[found]; c != nil || err != nil {
		return c, err
	}
	id, forgotten, err := a.CatalogID(ctx, m.channelName, m.position)
	c := &channelIncarnation{name: m.channelName, isExchange: found.Kind == spec.Exchange, deleted: forgotten || found.Deleted > 0 && found.Deleted <= a.cutoff}
	if id != 0 {
		c, err = a.live.channelOf(ctx, &arrival{channelID: id})
	}
	a.channels[found] = c
	return c, err
}

// checkUnchanged always succeeds, because an archive snapshot is immutable.
func (*archivedEffectLog) checkUnchanged(context.Context) error { return nil }
