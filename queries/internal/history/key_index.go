package history

import (
	"context"

	"leat/eventstore/domain"
	"leat/queries/internal/stmt"
)

// KeyIndexQuery is what the key index can search by. The empty routing key is not indexed.
type KeyIndexQuery struct {
	RoutingKey *string
	DedupID    string
	Channels   []domain.ChannelID // nil: all
}

// HasKeyOrDedupID reports whether the search is for a routing key or a dedup id.
func (s KeyIndexQuery) HasKeyOrDedupID() bool {
	return s.DedupID != "" || (s.RoutingKey != nil && *s.RoutingKey != "")
}

// SearchRange is the range of log positions that a search reads next.
type SearchRange struct {
	Range
	Indexed    bool              // the key index covers this range; otherwise any event in it may match
	candidates []domain.Position // positions of the candidate events, in search order
}

const searchKeyIndexSQL = `-- queries.searchIndex
select p.first, p.last, p.positions from leat_core.search_index($1, $2, $3, $4, $5, $6, $7) p`

// minIndexedRange is the smallest position range for which the key index is used. Smaller ranges are scanned, as the index
// usually lacks the newest events anyway.
const minIndexedRange = 1024

// SearchKeyIndex searches the key index within a range of log positions. It returns the first subrange (the last if
// backwards is set) and, if the index covers it, the positions that may match. The "enough" argument limits their
// number.
func (db *Database) SearchKeyIndex(ctx context.Context, s KeyIndexQuery, all Range, backwards bool, enough int) (p SearchRange, err error) {
	if all.High-all.Low < minIndexedRange {
		return SearchRange{Range: all}, nil
	}
	err = db.Pool.QueryRow(ctx, searchKeyIndexSQL, s.RoutingKey, s.DedupID, stmt.Int32s(s.Channels), all.Low, all.High, backwards, enough).
		Scan(&p.Low, &p.High, &p.candidates)
	p.Indexed = p.candidates != nil
	return p, err
}

// RangeAndCandidates returns the log range to read and the candidate positions in it. The positions are nil, meaning scan the whole
// range, if the key index does not cover it or the candidates are so dense that a scan is cheaper.
func (p SearchRange) RangeAndCandidates() (Range, []domain.Position) {
	if !p.Indexed {
		return p.Range, nil
	}
	if len(p.candidates) == 0 {
		return Range{1, 0}, nil
	}
	first, last := p.candidates[0], p.candidates[len(p.candidates)-1]
	r := Range{min(first, last), max(first, last)}
	if int(r.High-r.Low) < 4*len(p.candidates) {
		return r, nil
	}
	return r, p.candidates
}
