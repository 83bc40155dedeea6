package queries

import (
	"context"

	"leat/eventstore"
)

// keyIndexQuery is what the key index can search by. The empty routing key is not indexed.
type keyIndexQuery struct {
	routingKey *string
	dedupID    string
	channels   []eventstore.ChannelID // nil: all
}

// hasKeyOrDedupID reports whether the search is for a routing key or a dedup id.
func (s keyIndexQuery) hasKeyOrDedupID() bool {
	return s.dedupID != "" || (s.routingKey != nil && *s.routingKey != "")
}

// searchRange is the range of log positions that a search reads next.
type searchRange struct {
	positionRange
	indexed    bool                  // the key index covers this range; otherwise any event in it may match
	candidates []eventstore.Position // positions of the candidate events, in search order
}

const searchKeyIndexSQL = `-- queries.searchIndex
select p.first, p.last, p.positions from leat_core.search_index($1, $2, $3, $4, $5, $6, $7) p`

// minIndexedRange is the smallest position range for which the key index is used. Smaller ranges are scanned, as the index
// usually lacks the newest events anyway.
const minIndexedRange = 1024

// searchKeyIndex searches the key index within a range of log positions. It returns the first subrange (the last if
// backwards is set) and, if the index covers it, the positions that may match. The "enough" argument limits their
// number.
func (db *database) searchKeyIndex(ctx context.Context, s keyIndexQuery, all positionRange, backwards bool, enough int) (p searchRange, err error) {
	if all.high-all.low < minIndexedRange {
		return searchRange{positionRange: all}, nil
	}
	err = db.pool.QueryRow(ctx, searchKeyIndexSQL, s.routingKey, s.dedupID, int32s(s.channels), all.low, all.high, backwards, enough).
		Scan(&p.low, &p.high, &p.candidates)
	p.indexed = p.candidates != nil
	return p, err
}

// rangeAndCandidates returns the log range to read and the candidate positions in it. The positions are nil, meaning scan the whole
// range, if the key index does not cover it or the candidates are so dense that a scan is cheaper.
func (p searchRange) rangeAndCandidates() (positionRange, []eventstore.Position) {
	if !p.indexed {
		return p.positionRange, nil
	}
	if len(p.candidates) == 0 {
		return positionRange{1, 0}, nil
	}
	first, last := p.candidates[0], p.candidates[len(p.candidates)-1]
	r := positionRange{min(first, last), max(first, last)}
	if int(r.high-r.low) < 4*len(p.candidates) {
		return r, nil
	}
	return r, p.candidates
}
