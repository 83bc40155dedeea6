package reconcile

import (
	"context"
	"hash/fnv"
	"maps"
	"slices"

	"leat/eventstore/domain"
	"leat/eventstore/matching"
	"leat/eventstore/spec"
	"leat/queries/internal/record"
)

// A stream has no acks. Its message is finished when each replication point that gets it has moved past it.

// streamProgress says how far the replication points of a stream had come at a position.
type streamProgress struct {
	points      map[string]*pointProgress
	firstOffset domain.Offset // no point can get the messages before it
}

// pointProgress is a replication point at that position.
type pointProgress struct {
	match *spec.Match
	next  []domain.Offset // by partition

	// These are never set in an archive.
	changedSince   bool // it has a later event
	restartedSince bool // it was reset or created later
}

type streamAt struct {
	stream   *channelIncarnation
	position domain.Position
}

// progressOf returns the progress of a stream at a position. It reads it once for each page.
func (r *reconciler) progressOf(ctx context.Context, c *channelIncarnation, at domain.Position) (s *streamProgress, err error) {
	if s = r.streams[streamAt{c, at}]; s == nil {
		s, err = r.tiers[len(r.tiers)-1].streamProgress(ctx, c, at)
		r.streams[streamAt{c, at}] = s
	}
	return s, err
}

// judgeStreams sets passedByPoints for the walk's messages in streams.
func (w *effectWalk) judgeStreams(ctx context.Context) error {
	byStream := map[*channelIncarnation][]*effectNode{}
	for _, n := range w.nodes {
		if n.state == record.Streamed && !n.channel.deleted {
			byStream[n.channel] = appendDoubling(byStream[n.channel], n)
		}
	}
	for c, nodes := range byStream {
		s, err := w.progressOf(ctx, c, w.cursor.Judged)
		if err != nil {
			return err
		}
		if len(s.points) == 0 && w.Within != nil { // a reader without a point leaves no trace, so only the deadline can tell
			continue
		}
		if err := w.judgeStream(ctx, s, nodes); err != nil {
			return err
		}
	}
	return nil
}

func (w *effectWalk) judgeStream(ctx context.Context, s *streamProgress, nodes []*effectNode) error {
	var unclear []*effectNode // those for which the routing key or the headers decide
	for _, n := range nodes {
		n.passedByPoints = true
		needsContent := false
		for _, p := range s.points {
			switch {
			case n.offset < max(s.firstOffset, slices.Min(p.next)):
			case p.match == nil && n.offset >= slices.Max(p.next):
				n.passedByPoints = false
			default:
				needsContent = true
			}
		}
		if n.passedByPoints && needsContent {
			unclear = append(unclear, n)
		}
	}
	contents, err := w.readContents(ctx, unclear)
	if err != nil {
		return err
	}
	for _, p := range s.points {
		selects, err := matching.NewFilter(p.match)
		if err != nil {
			return err
		}
		for _, n := range unclear {
			c := contents[n.id]
			if n.offset >= p.nextFor(c.key) && (selects == nil || selects(c.key, c.headers)) {
				n.passedByPoints = false
			}
		}
	}
	return nil
}

// nextFor returns the next offset of a routing key's partition, which it finds as leat_core.partition_of does.
func (p *pointProgress) nextFor(key string) domain.Offset {
	hash := fnv.New64a()
	hash.Write([]byte(key))
	return p.next[hash.Sum64()%uint64(len(p.next))]
}

// messageContent is what the filter of a point looks at.
type messageContent struct {
	key     string
	headers []byte
}

// readContents returns the routing keys and headers of messages. A copy has the headers of its origin too.
func (r *reconciler) readContents(ctx context.Context, nodes []*effectNode) (map[domain.MessageID]messageContent, error) {
	contents := make(map[domain.MessageID]messageContent, len(nodes))
	positions := make([]domain.Position, len(nodes))
	copies := map[domain.Position][]domain.MessageID{} // by their origin
	for i, n := range nodes {
		contents[n.id], positions[i] = messageContent{}, n.position
		if n.origin != n.id {
			copies[domain.Position(n.origin)] = append(copies[domain.Position(n.origin)], n.id)
		}
	}
	err := r.eachArrivalAt(ctx, positions, true, func(e *record.Event) {
		headers := slices.Clone(e.Headers)
		eachArrival(e, func(m arrival, key string) {
			if _, wanted := contents[m.id]; wanted {
				contents[m.id] = messageContent{key, headers}
			}
		})
	})
	if err != nil {
		return nil, err
	}
	return contents, r.eachArrivalAt(ctx, slices.Collect(maps.Keys(copies)), true, func(origin *record.Event) {
		for _, id := range copies[origin.Position] {
			c := contents[id]
			headers := slices.Clone(origin.Headers)
			if len(c.headers) > 0 {
				headers = record.MergeObjects(headers, c.headers)
			}
			contents[id] = messageContent{c.key, headers}
		}
	})
}
