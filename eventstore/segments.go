package eventstore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/internal/tree"
	"leat/eventstore/wire"
)

const segmentColumns = `
select s.first_position, s.last_position, s.first_leaf, s.size, s.root, s.members, s.hashes, s.salts, s.channels,
       coalesce(s.checkpoint, ''),
       (
           select jsonb_object_agg(r.position, (
               select e.data -> 'rewrites' from leat_core.event(r.position) e where e.kind = 'log.resealed'))
           from unnest(s.resealed) r (position)
       )
from leat.tree_segments s`

// Segments that retention has emptied are left out unless $3 is set.
const segmentsSQL = `-- eventstore.segments` + segmentColumns + `
where s.last_position > $1
  and s.last_position <= coalesce((select min(l.last_position) from leat.tree_segments l where l.last_position >= $2), $2)
  and s.first_position <= $2
  and ($3 or s.members <> '')
order by s.last_position
limit $4`

const segmentsAtPositionsSQL = `-- eventstore.segmentsOf` + segmentColumns + `
where s.last_position = any (array(
    select (select min(l.last_position) from leat.tree_segments l where l.last_position >= p) from unnest($1::bigint[]) p))
order by s.last_position`

const segmentOfLeafSQL = `-- eventstore.segmentOfLeaf` + segmentColumns + `
where s.size > $1
order by s.size, s.last_position
limit 1`

const lastSegmentSQL = `-- eventstore.lastSegment` + segmentColumns + `
order by s.last_position desc
limit 1`

// queryStoredSegments runs a query that selects segmentColumns, and returns the rows as stored Merkle tree segments.
func queryStoredSegments(ctx context.Context, db querier, sql string, args ...any) ([]tree.Stored, error) {
	rows, err := db.Query(ctx, sql, args...)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (s tree.Stored, err error) {
		var root, channels, resealed []byte
		if err := row.Scan(&s.From, &s.To, &s.First, &s.Size, &root, &s.Members, &s.Hashes, &s.Salts, &channels, &s.Checkpoint, &resealed); err != nil {
			return s, err
		}
		copy(s.Root[:], root)
		// Treat log.resealed data that cannot be parsed as missing, which verification then reports.
		var events map[domain.Position][]tree.Rewrite
		_ = json.Unmarshal(channels, &s.Channels)
		_ = json.Unmarshal(resealed, &events)
		for event, rewrites := range events {
			for _, r := range rewrites {
				r.Event = event
				s.Rewrites = append(s.Rewrites, r)
			}
		}
		slices.SortStableFunc(s.Rewrites, func(a, b tree.Rewrite) int { return cmp.Compare(a.Event, b.Event) })
		return s, nil
	})
}

// querySegments runs a query for Merkle tree segments and decodes them. It omits damaged ones, whose events then fail
// to verify.
func querySegments(ctx context.Context, db querier, sql string, args ...any) (all tree.Segments, err error) {
	list, err := queryStoredSegments(ctx, db, sql, args...)
	for _, stored := range list {
		if s, err := tree.Open(stored); err == nil {
			all = append(all, s)
		}
	}
	return all, err
}

// channelNamesSQL returns all channels if there are at most 1,000, because that is cheaper than scanning the events for
// the channels that they use.
const channelNamesSQL = `-- eventstore.channelNames
select c.id, c.name
from leat.channels c
where (select count(*) from (select from leat.channels limit 1001) few) <= 1000
   or c.id in (select e.channel_id from leat.events e where e.position > $1 and e.position <= $2 order by e.position limit $3)`

// channelNames maps channel IDs to names for the events in (after, to], up to an optional limit of events. The result
// may include other channels too.
func channelNames(ctx context.Context, tx pgx.Tx, after, to domain.Position, limit *int) (map[domain.ChannelID]string, error) {
	rows, err := tx.Query(ctx, channelNamesSQL, pgx.QueryExecModeCacheDescribe, after, to, limit)
	if err != nil {
		return nil, err
	}
	var (
		names = map[domain.ChannelID]string{}
		id    domain.ChannelID
		name  string
	)
	_, err = pgx.ForEachRow(rows, []any{&id, &name}, func() error { names[id] = name; return nil })
	return names, err
}

// treeAppender appends events to the Merkle tree. Its transaction must hold the advisory lock "seal".
type treeAppender struct {
	segment      *tree.Segment
	channelNames map[domain.ChannelID]string
	event        rowEvent
}

func (g *treeAppender) begin(ctx context.Context, tx pgx.Tx, from domain.Position) error {
	list, err := queryStoredSegments(ctx, tx, lastSegmentSQL)
	var last *tree.Segment
	if err == nil && len(list) > 0 {
		if last, err = tree.Open(list[0]); err == nil && last.To >= from {
			err = errors.New("the Merkle tree goes beyond the last seal: see leat verify --chain")
		}
	}
	if err == nil {
		g.segment, err = tree.Next(last, from)
	}
	return err
}

func (g *treeAppender) add(b *blockHasher, row [][]byte) {
	b.addLeaf(row, g.segment.Append(g.decode(row)))
}

// decode also records the event's channel in the segment.
func (g *treeAppender) decode(row [][]byte) *wire.Event {
	e := g.event.decode(row, g.channelNames)
	if e.Channel != "" {
		g.segment.Channels[g.event.channel] = e.Channel
	}
	return e
}

func (g *treeAppender) closeSegment(ctx context.Context, tx pgx.Tx, to domain.Position) error {
	if err := g.segment.Close(to); err != nil {
		return err
	}
	return insertSegment(ctx, tx, &g.segment.Stored)
}

const insertSegmentSQL = `-- eventstore.insertSegment
insert into leat.tree_segments (first_position, last_position, first_leaf, size, root, members, hashes, salts, channels, checkpoint)
values ($1, $2, $3, $4, $5, coalesce($6::bytea, ''), coalesce($7::bytea, ''), coalesce($8::bytea, ''), $9::text::jsonb, nullif($10, ''))`

func insertSegment(ctx context.Context, tx pgx.Tx, s *tree.Stored) error {
	channels, err := json.Marshal(s.Channels)
	if err == nil {
		_, err = tx.Exec(ctx, insertSegmentSQL, s.From, s.To, s.First, s.Size, s.Root[:], s.Members, s.Hashes, s.Salts, string(channels), s.Checkpoint)
	}
	return err
}

// blockDigester recomputes the hash chain's block digests, hashing each event with the algorithm that originally sealed it.
type blockDigester struct {
	segments          tree.Segments
	erased            erasedMessages
	event             rowEvent
	treeStart         domain.Position // events before this position were sealed by earlier releases
	uncoveredPosition domain.Position // an event that should be in the Merkle tree, but that no segment covers
}

const treeStartSQL = `-- eventstore.treeStart
select coalesce((select least(s.first_position, s.last_position) from leat.tree_segments s order by s.last_position limit 1), $1)`

func loadBlockDigester(ctx context.Context, tx pgx.Tx, after, to domain.Position) (d *blockDigester, err error) {
	d = &blockDigester{}
	if err = tx.QueryRow(ctx, treeStartSQL, endOfLog).Scan(&d.treeStart); err == nil && after+1 < d.treeStart {
		d.erased, err = readErasures(ctx, tx, after, to)
	}
	if err == nil {
		d.segments, err = querySegments(ctx, tx, segmentsSQL, after, to, false, nil)
	}
	return d, err
}

// add adds an event to a block. It returns a fault if an erased message has been given new content.
func (d *blockDigester) add(b *blockHasher, position domain.Position, row [][]byte) (fault string) {
	if s := d.segments.At(position); s != nil {
		hash, _ := s.Hash(d.event.decode(row, s.Channels)) // if the event is unknown, the segment records that for Verify
		b.addLeaf(row, hash)
		return ""
	}
	if position >= d.treeStart {
		d.uncoveredPosition = position
	}
	c, fault := d.erased.contentDigestsOf(position, row)
	b.add(row, c)
	return fault
}

const readEventsSQL = `-- eventstore.readEvents
select ` + canonicalColumns + `
from leat.events e
where e.position = any ($1) and e.position between $2 and $3
order by e.position`

// readEvents visits the events at some positions, in order and in binary form.
func readEvents(ctx context.Context, tx pgx.Tx, positions []domain.Position, visit func(position domain.Position, row [][]byte) error) error {
	if len(positions) == 0 {
		return nil
	}
	rows, err := tx.Query(ctx, readEventsSQL, pgx.QueryExecModeCacheDescribe, pgx.QueryResultFormats{pgx.BinaryFormatCode},
		int64sOf(positions), int64(slices.Min(positions)), int64(slices.Max(positions)))
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		row := rows.RawValues()
		if err := visit(domain.Position(decodeInteger(row[positionColumn])), row); err != nil {
			return err
		}
	}
	return rows.Err()
}

func int64sOf(positions []domain.Position) []int64 {
	numbers := make([]int64, len(positions))
	for i, p := range positions {
		numbers[i] = int64(p)
	}
	return numbers
}

// hashLeafGroups loads the events that a segment needs to compute the hashes around the given sorted leaves.
func hashLeafGroups(ctx context.Context, tx pgx.Tx, s *tree.Segment, leaves []int64) error {
	var event rowEvent
	s.Forget()
	return readEvents(ctx, tx, leafGroupPositions(s, leaves), func(_ domain.Position, row [][]byte) error {
		s.Hash(event.decode(row, s.Channels))
		return nil
	})
}

// leafGroupPositions returns the positions of all events in the same 16-leaf groups as the given leaves. Merkle hashes within a
// group are not stored, and must be recomputed from these events.
func leafGroupPositions(s *tree.Segment, leaves []int64) (positions []domain.Position) {
	for _, index := range leaves {
		if n := len(positions); n > 0 {
			if done, _ := s.Index(positions[n-1]); index <= done {
				continue
			}
		}
		positions = append(positions, s.Group(index)...)
	}
	return positions
}

// segmentPageSize is the most segments that ExportSegments returns.
const segmentPageSize = 64

// ExportSegments returns one page of the Merkle tree segments for the positions in (after, to], including their salts,
// for an archive. An empty page means that there are no more.
func (s *Store) ExportSegments(ctx context.Context, after, to domain.Position) (page []json.RawMessage, err error) {
	if err := s.signCheckpoint(ctx); err != nil {
		return nil, err
	}
	page = []json.RawMessage{}
	err = s.withIndexScans(ctx, func(tx pgx.Tx) error {
		list, err := queryStoredSegments(ctx, tx, segmentsSQL, after, to, true, segmentPageSize)
		for i := 0; err == nil && i < len(list); i++ {
			var text []byte
			text, err = json.Marshal(&list[i])
			page = append(page, text)
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read the Merkle tree: %w", FromPg(err))
	}
	return page, nil
}

// ImportSegmentTx stores a segment of an archive, and records its erasures in the log.
func ImportSegmentTx(ctx context.Context, tx pgx.Tx, s *tree.Stored) error {
	if err := insertSegment(ctx, tx, s); err != nil {
		return err
	}
	return recordRewrites(ctx, tx, s, s.Rewrites, "leat")
}
