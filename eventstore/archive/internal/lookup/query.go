package lookup

import (
	"slices"
	"time"

	"leat/eventstore/archive/internal/filter"
	"leat/eventstore/domain"
)

// Query describes the events that a search is for, so that it can skip files, blocks and lines. It only narrows the search: the
// caller still has to check each event. Zero values select all.
type Query struct {
	Since, Until time.Time // Since inclusive, Until exclusive
	Kinds        []domain.Kind
	Channels     []string           // any of them; nil selects all
	MessageID    domain.MessageID   // events that list this message
	Causes       []domain.MessageID // sorted; messages that any of them has caused
	Actor        string             // as for eventstore.IsActor
	Key          string             // the routing key of the event, or of one of its copies

	// Arrivals selects the events that publish or copy messages. A copy then also has the content of its origin.
	Arrivals bool

	DedupID string
	Headers []string // texts of header values
	Value   string   // a routing key, dedup ID or header value
	Payload []string // texts of values in a JSON payload
	Words   []string // in lower case; each is somewhere in a message
}

// NeedsIndexes reports whether the indexes of files can rule out more than a period does.
func (q *Query) NeedsIndexes() bool {
	return len(q.Kinds)+len(q.Causes)+len(q.Headers) > 0 || q.Channels != nil || q.MessageID != 0 || q.Actor+q.Key+q.DedupID+q.Value != ""
}

// conditions returns the parts of the query that filters can test, those first that usually have the fewest hits.
func (q *Query) conditions() (list []condition) {
	add := func(terms filter.Query, inherited bool) {
		if len(terms) > 0 {
			list = append(list, condition{terms: terms, inherited: inherited})
		}
	}
	if q.Causes != nil {
		add(filter.Causes(q.Causes...), false)
	}
	add(filter.DedupID(q.DedupID), q.Arrivals)
	add(filter.Keys(q.Key), false)
	add(filter.Value(q.Value), q.Arrivals)
	for _, text := range slices.SortedStableFunc(slices.Values(q.Headers), func(a, b string) int { return len(b) - len(a) }) {
		add(filter.HeaderText(text), q.Arrivals)
	}
	add(filter.Actor(q.Actor), false)
	if len(q.Channels) == 1 { // each further name would take as many requests again
		add(filter.Channels(q.Channels...), false)
	}
	return list
}
