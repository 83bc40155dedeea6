package commands

import (
	"context"
	"maps"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
)

// erasedEntities are the keys of one stream that lose events.
type erasedEntities struct {
	versions map[string]int64 // the lowest erased version of each key
	from     domain.Position  // no snapshot before this position has any of these events
}

const (
	streamIdentitiesSQL = `-- commands.streamIdentities
select c.id, (extract(epoch from c.declared_at) * 1000000)::bigint, b.identity
from leat.channels c, leat_core.stream_basis(c.id, c.declared_at, c.epoch) b
where c.id = any ($1) and c.versioned`

	snapshotCandidatesSQL = `-- commands.snapshotCandidates
select * from leat_core.snapshot_candidates($1, $2, $3, $4)`
)

// snapshotsOf returns the snapshots in some ranges of the log that contain any of the messages, or an event of the selected key.
func (r *eraseReader) snapshotsOf(ctx context.Context, messages []*erasure.Message, windows ...logWindow) (found []domain.MessageID, err error) {
	entities := r.entitiesOf(messages)
	if len(entities) == 0 {
		return nil, nil
	}
	rows, _ := r.db.Query(ctx, streamIdentitiesSQL, slices.Collect(maps.Keys(entities)))
	streams, err := pgx.CollectRows(rows, pgx.RowToStructByPos[struct {
		ID domain.ChannelID
		erasure.Stream
	}])
	if err != nil {
		return nil, eventstore.FromPg(err)
	}
	for _, stream := range streams {
		var (
			id      domain.MessageID
			key     string
			payload []byte
		)
		erased := entities[stream.ID]
		keys := slices.Collect(maps.Keys(erased.versions))
		for _, w := range windows {
			if w.High <= erased.from {
				continue
			}
			rows, _ := r.db.Query(ctx, snapshotCandidatesSQL, stream.ID, keys, max(w.Low, erased.from), w.High)
			_, err := pgx.ForEachRow(rows, []any{&id, &key, &payload}, func() error {
				if snapshot, ok := erasure.ParseSnapshot(payload); ok && snapshot.Contains(stream.Stream, erased.versions[key]) {
					found = append(found, id)
				}
				return nil
			})
			if err != nil {
				return nil, eventstore.FromPg(err)
			}
		}
	}
	slices.Sort(found)
	return found, nil
}

// entitiesOf groups the messages that are in streams. A selected key counts from its first version, because its snapshots may
// have outlived its events in the log.
func (r *eraseReader) entitiesOf(messages []*erasure.Message) map[domain.ChannelID]*erasedEntities {
	entities := map[domain.ChannelID]*erasedEntities{}
	add := func(stream domain.ChannelID, key string, version int64, at domain.Position) {
		if entities[stream] == nil {
			entities[stream] = &erasedEntities{versions: map[string]int64{}, from: at}
		}
		e := entities[stream]
		if lowest, known := e.versions[key]; !known || version < lowest {
			e.versions[key] = version
		}
		e.from = min(e.from, at)
	}
	for _, m := range messages {
		if m.Offset >= 0 && (m.Key != "" || m.Version > 0) { // one that is erased already has neither
			add(parseChannelID(m.Channel), m.Key, m.Version, domain.Position(m.ID))
		}
	}
	if key := r.selectedKey(); key != nil && r.job.From <= r.job.result.End {
		for _, channel := range r.job.channelIDs {
			add(channel, *key, 1, 1)
		}
	}
	return entities
}

// findSnapshots returns the snapshots that contain the messages which have been added since the last call.
func (s *eraseEventSearch) findSnapshots(ctx context.Context) ([]domain.MessageID, error) {
	var added []*erasure.Message
	for _, m := range s.subject.Messages() {
		if !s.searchedForSnapshots[m.ID] {
			s.searchedForSnapshots[m.ID] = true
			added = append(added, m)
		}
	}
	found, err := s.snapshotsOf(ctx, added, s.windows...)
	for _, id := range found {
		s.searchedForSnapshots[id] = true // there are no snapshots of snapshots
	}
	s.snapshots = append(s.snapshots, found...)
	return found, err
}

// addLateSnapshots adds the snapshots that were stored after the batch's search. The erasure's lock keeps out further ones
// (leat_core.is_outdated_snapshot). Searching the whole batch again might never end, because a busy key keeps getting new ones.
func (p *erasurePage) addLateSnapshots(ctx context.Context) error {
	found, err := p.snapshotsOf(ctx, p.subject.Messages(), logWindow{p.eventSearch.searchedTo + 1, math.MaxInt64})
	p.lateSnapshots = p.subject.Add(found...)
	if err != nil || p.lateSnapshots == nil {
		return err
	}
	return p.readEventsAfter(ctx, p.eventSearch.searchedTo)
}
