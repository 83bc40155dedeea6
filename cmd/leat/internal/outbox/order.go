package outbox

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

// A batch takes the rows with the lowest IDs, in whichever channels. A row has a higher ID than the earlier ones of its transaction,
// and than all that had committed before the call.
//
// Each change of the channel begins a new part, which costs the broker a statement. So if the rows need more parts than a request
// can have, they are regrouped by channel. Only a consumer behind several of these channels could tell, so the broker accepts such
// a batch only if no links bring them together.

// regroupPause is how long batches keep the order of their rows, after the broker has refused one that was regrouped.
const regroupPause = 10 * time.Second

// selection collects the rows of a batch, in the order of their IDs.
type selection struct {
	limit      int
	suspect    int64 // a row that may only be alone
	mayRegroup bool

	keys     []rowKey
	bytes    int64
	runs     int // of rows with the same channel
	channels map[string]bool
}

// add adds a row if it fits, and reports whether the batch may take another one.
func (s *selection) add(key rowKey, size int32) (more bool) {
	if s.channels == nil {
		s.channels = map[string]bool{}
	}
	beginsRun := len(s.keys) == 0 || s.keys[len(s.keys)-1].channel != key.channel
	switch {
	case key.id == s.suspect && len(s.keys) > 0:
		return false
	case beginsRun && !s.mayRegroup && s.runs == batchParts:
		return false
	case beginsRun && !s.channels[key.channel] && len(s.channels) == batchParts:
		return false
	case beginsRun:
		s.runs++
		s.channels[key.channel] = true
	}
	s.keys = append(s.keys, key)
	s.bytes += int64(size)
	return len(s.keys) < s.limit && s.bytes < batchBytes && key.id != s.suspect
}

func (s *selection) parts() (parts []part) {
	if s.runs > batchParts {
		slices.SortStableFunc(s.keys, func(a, b rowKey) int { return cmp.Compare(a.channel, b.channel) })
	}
	for _, key := range s.keys {
		parts = addToParts(parts, key)
	}
	return parts
}

// merge offers the rows of some channels to a selection, in the order of their IDs, until it is full. The table has no index for that
// order, so merge reads ranges of IDs, which grow. That costs little more than the rows that are selected, however far apart they are.
func (b *backlog) merge(ctx context.Context, tx pgx.Tx, channels []string, s *selection) error {
	starts := make(map[string]int64, len(channels)) // where the unread rows of each channel begin
	for _, channel := range channels {
		starts[channel] = b.channels[channel].first
	}
	for width := int64(firstRangeWidth); len(starts) > 0; width = min(4*width, maxRangeWidth) {
		end := slices.Min(slices.Collect(maps.Values(starts))) + width
		entries, err := b.readRange(ctx, tx, starts, end, s)
		if err != nil {
			return fmt.Errorf("choose the next rows: %w", err)
		}
		slices.SortFunc(entries, func(a, b entry) int { return cmp.Compare(a.id, b.id) })
		for _, e := range entries {
			if !s.add(e.rowKey, e.size) {
				return nil
			}
		}
	}
	return nil
}

const (
	firstRangeWidth = 128
	maxRangeWidth   = 1 << 40
)

// entry is a row without its content.
type entry struct {
	rowKey
	size int32
}

// readRangeSQL returns up to $4 rows of each channel before the ID $3, and the first ID from there on, or 0.
const readRangeSQL = `-- outbox.readRange
select c.name, r.ids, r.sizes, coalesce((select o.id from leat.outbox o where o.channel = c.name and o.id >= $3 order by o.id limit 1), 0)
from unnest($1::text[], $2::bigint[]) c (name, first)
cross join lateral (
    select array_agg(o.id) as ids, array_agg(o.size) as sizes
    from (select o.id, o.size from leat.outbox o where o.channel = c.name and o.id >= c.first and o.id < $3 order by o.id limit $4) o
) r`

// readRange returns the unread rows before end, or enough of each channel to fill the selection. It moves starts past them, and the
// cursors past the rows that have been deleted.
func (b *backlog) readRange(ctx context.Context, tx pgx.Tx, starts map[string]int64, end int64, s *selection) (entries []entry, err error) {
	var (
		channels    []string
		firsts, ids []int64
		sizes       []int32
		channel     string
		next        int64
	)
	for channel, first := range starts {
		if first < end {
			channels, firsts = append(channels, channel), append(firsts, first)
		}
	}
	rows, _ := tx.Query(ctx, readRangeSQL, channels, firsts, end, s.limit-len(s.keys)) // ForEachRow returns the error
	_, err = pgx.ForEachRow(rows, []any{&channel, &ids, &sizes, &next}, func() error {
		for i, id := range ids {
			entries = append(entries, entry{rowKey{channel, id}, sizes[i]})
		}
		switch {
		case s.channels[channel]: // the cursor stays at its first selected row, whose batch may be voided
		case len(ids) > 0:
			b.channels[channel].first = ids[0]
		case next != 0:
			b.channels[channel].first = next
		default:
			delete(b.channels, channel)
		}
		starts[channel] = next
		if next == 0 {
			delete(starts, channel)
		}
		return nil
	})
	return entries, err
}
