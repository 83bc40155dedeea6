package archive_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/erasure"
	"leat/eventstore/wire"
	"leat/migrations/dbtest"
)

func TestErasureReadsOnlyCandidates_Long(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	const files = 128
	l, dir, _ := lateArchive(t, files, 3)
	_, _, err := archive.AddIndexes(ctx, dir, func(_, _ domain.Position) {}) // merges the filters
	require.NoError(t, err)
	reads := func(s archive.Selection, want []domain.MessageID, searched domain.Position) int64 {
		t.Helper()
		before := len(l.erasures)
		var found []domain.MessageID
		if searched > 0 {
			found = want
		}
		n, err := archive.CountErasure(ctx, l, dir, s, found, searched)
		require.NoError(t, err)
		require.Equal(t, want, l.erasures[before].Messages)
		t.Logf("%d reads for %d messages", n, len(want))
		return n
	}
	byHeader := func(file int, channel string) (archive.Selection, []domain.MessageID) {
		id := l.order(file, 1) + 1
		return archive.Selection{Channel: channel, Headers: fmt.Appendf(nil, `{"n": "%d"}`, id)}, []domain.MessageID{id}
	}

	s, ids := byHeader(20, "")
	require.Less(t, reads(s, ids, 0), int64(files/4))
	s, ids = byHeader(30, "q")
	require.Less(t, reads(s, ids, 0), int64(files/4))
	s, ids = l.keyOf(40, 2)
	require.Less(t, reads(s, ids, 0), int64(files/4+8*len(ids)))

	// Without filters, only the command's own search spares the archiver the files.
	require.NoError(t, archive.IndexByKeys(ctx, dir))
	s, ids = byHeader(50, "")
	require.Greater(t, reads(s, ids, 0), int64(files))
	s, ids = byHeader(60, "")
	require.Less(t, reads(s, ids, l.dropped()), int64(files/4))
}

// pagedLog is a log with a file for every few events.
type pagedLog struct{ log }

func (l pagedLog) Verify(_ context.Context, after domain.ChainPoint) (domain.ChainPage, error) {
	end := domain.Position(len(l.log))
	to := min(after.To+12, end)
	return domain.ChainPage{
		Begin: after, End: domain.ChainPoint{To: to, Digest: sha256.Sum256([]byte(to.String()))},
		Seals: min(1, int(to-after.To)), Events: int64(to - after.To), More: to < end,
	}, nil
}

func (l pagedLog) Copy(ctx context.Context, w io.Writer, from, to domain.Position, kept bool) error {
	return l.log[from-1:to].Copy(ctx, w, from, to, kept)
}

var (
	someKeys     = []string{"", "a", "b", "c", "d", "e", "f", "g"}
	someChannels = []string{"orders", "billing", "mail"}
	someValues   = []string{`1`, `"1"`, `1.0`, `10e-1`, `2`, `"x"`, `true`, `"true"`, `[1, "x"]`, `["x"]`, `{"id": 2}`, `{"id": 2, "n": 1}`, `1.50`, `1.5`}
)

func pick[T any](random *rand.Rand, list []T) T { return list[random.IntN(len(list))] }

// tangledEvents returns messages with copies under other keys, corrections, causes and failures.
func tangledEvents(random *rand.Rand, n int) (events []wire.Event, originOf map[domain.MessageID]domain.MessageID) {
	originOf = map[domain.MessageID]domain.MessageID{}
	var messages []domain.MessageID
	for id := domain.MessageID(1); len(events) < n; id++ {
		e := wire.Event{Position: domain.Position(id), Kind: "message.published", Channel: pick(random, someChannels), Messages: []domain.MessageID{id}}
		e.RoutingKey = new(pick(random, someKeys))
		originOf[id] = id
		switch choice := random.IntN(10); {
		case id == 1 || choice < 4:
		case choice < 6:
			originOf[id] = originOf[pick(random, messages)]
			e.Kind, e.Origins = "message.copied", []domain.MessageID{originOf[id]}
		case choice == 6:
			e.Data = fmt.Appendf(nil, `{"correctedOrigin": %d}`, originOf[pick(random, messages)])
		case choice == 7:
			e.Data = fmt.Appendf(nil, `{"causedBy": [%d]}`, pick(random, messages))
		default:
			e.Kind, e.RoutingKey, e.Messages, e.Data = "message.retried", nil, []domain.MessageID{pick(random, messages)}, []byte(`{"reason": "no"}`)
		}
		if e.Kind == "message.published" {
			e.Content = wire.NewContent([]byte(`1`), wire.ContentJSON, fmt.Appendf(nil, `{"%s": %s}`, pick(random, []string{"h", "i"}), pick(random, someValues)))
		}
		if e.Kind != "message.retried" {
			messages = append(messages, id)
		}
		events = append(events, e)
	}
	return events, originOf
}

// scanFor returns the messages that a look at every event selects, without their relatives.
func scanFor(s archive.Selection, events []wire.Event, originOf map[domain.MessageID]domain.MessageID) (ids []domain.MessageID) {
	for _, e := range events {
		if e.RoutingKey == nil || s.Channel != "" && s.Channel != e.Channel || s.RoutingKey != nil && *s.RoutingKey != *e.RoutingKey {
			continue
		}
		if origin := originOf[e.Messages[0]]; erasure.ParseHeaders(s.Headers).Match(events[origin-1].Headers) {
			ids = append(ids, origin)
		}
	}
	return ids
}

// An erasure finds by the filters what a full scan finds. Until it has done so, queries withhold exactly those messages.
func TestErasureSelectsWhatAScanDoes_Long(t *testing.T) {
	t.Parallel()
	ctx, random, dir := t.Context(), dbtest.Random(t), t.TempDir()
	events, originOf := tangledEvents(random, 180)
	_, _, err := archive.Write(ctx, pagedLog{logOf(events...)}, dir, archive.NDJSON, func(_, _ domain.Position) {})
	require.NoError(t, err)
	r, err := archive.NewReader(ctx, dir)
	require.NoError(t, err)
	targets := func(s archive.Selection) []domain.MessageID {
		ids, err := archive.Find(ctx, dir, s)
		require.NoError(t, err)
		return ids
	}
	hits := 0
	for round := range 24 {
		s := archive.Selection{WithEffects: random.IntN(2) == 0}
		if round%3 != 0 {
			s.Headers = fmt.Appendf(nil, `{"h": %s}`, pick(random, someValues))
		}
		if round%3 != 1 {
			s.RoutingKey = new(pick(random, someKeys))
		}
		if round%2 == 0 {
			s.Channel = pick(random, someChannels)
		}
		want := targets(archive.Selection{MessageIDs: append([]domain.MessageID{}, scanFor(s, events, originOf)...), WithEffects: s.WithEffects})
		require.Equal(t, want, targets(s), "round %d", round)
		hits += len(want)
		require.NoError(t, r.Read(ctx, func(files *archive.Snapshot) error {
			erasing := archive.NewErasing(files, nil, []archive.PendingErasure{{Selection: s, Last: files.Last}})
			for i := range events {
				origin := originOf[events[i].Messages[0]]
				covered, err := erasing.Covers(origin)
				require.NoError(t, err)
				changes, err := erasing.MayChange(&events[i])
				require.NoError(t, err)
				require.Equal(t, []bool{slices.Contains(want, origin), covered}, []bool{covered, changes}, "round %d, event %d", round, i+1)
			}
			return nil
		}))
	}
	require.Positive(t, hits)
}
