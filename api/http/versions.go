package httpapi

import (
	"net/http"

	"leat/api"
	"leat/api/access"
	"leat/commands"
	"leat/queries"
)

var listKeysDoc = operation{
	id: "listKeys", summary: "List the routing keys of a versioned stream, each with its version and last message", readsMessages: true,
	query: withPagingParameters(), responses: okResponses[api.KeyHeadPage]("A page of keys, in byte order."),
}

func (s *server) listStreamKeys(c *call) error {
	limit := c.query.limit(queries.MaxLimit)
	if err := s.checkQueryAndMarkUsed(c); err != nil {
		return err
	}
	keys, next, err := s.Queries.Keys(c.ctx(), c.nameParam(), c.query.text("cursor"), limit)
	if err != nil {
		return err
	}
	page := api.KeyHeadPage{Keys: make([]api.KeyHead, len(keys)), NextCursor: c.cursorWithLogID(next)}
	for i, k := range keys {
		page.Keys[i].KeyVersion = k.KeyVersion
		if k.Message != nil {
			page.Keys[i].Message = new(api.StreamMessageOf(k.Message))
		}
	}
	return c.respond(http.StatusOK, page)
}

var readKeyDoc = operation{
	id: "readKey", summary: "Read the version and the messages of one routing key in a versioned stream", highTraffic: true,
	query: []parameter{
		queryParameter[int64]("from", "version of the page's first message; default: the oldest, or the newest with backwards"),
		queryParameter[bool]("backwards", "newest first; default false"),
		queryParameter[int]("limit", "maximum number of messages, 1 to 1000; default 100"),
		queryParameter[string]("routingKey", "replaces the key of the path, which cannot be empty, . or .."),
		queryParameter[int64]("snapshot", "instead of from: the version of the application's snapshot of the key, or 0 to get a basis for the first one"),
		queryParameter[string]("basis", "the basis that was stored with the snapshot"),
		queryParameter[string]("dedupId", "looks up an append whose messages have this dedupId, followed by /0, /1 and so on"),
		queryParameter[string]("asOf", "a position of the log, or a time (RFC 3339), which may be older than the log: leave out the later messages, "+
			"and return the version of that moment. Not with snapshot or dedupId"),
	},
	responses: okResponses[api.KeyPage]("A page from one snapshot. A key without messages has version 0."),
}

func (s *server) readStreamKey(c *call) error {
	q := &c.query
	key := c.pathParam("key")
	if q.has("routingKey") {
		key = q.text("routingKey")
	}
	filter := queries.KeyFilter{From: q.number("from"), Backwards: q.boolean("backwards", false), Limit: q.limit(queries.MaxLimit), Basis: q.text("basis")}
	if q.has("snapshot") {
		filter.Snapshot = new(q.number("snapshot"))
	}
	dedupID := q.text("dedupId")
	if dedupID != "" && q.has("asOf") {
		q.addError("dedupId", "cannot be combined with asOf")
	}
	err := s.checkQueryAndMarkUsed(c)
	if err == nil {
		filter.AsOf, err = s.resolveKeyAsOf(c)
	}
	if err != nil {
		return s.auditPageRead(c, false, err)
	}
	page, err := s.Queries.Key(c.ctx(), c.nameParam(), key, filter)
	if err := s.auditPageRead(c, page.Audited, err); err != nil {
		return err
	}
	wire := api.KeyPage{Version: page.Version, First: page.First, Next: page.Next, Gaps: page.Gaps, Messages: make([]api.StreamMessage, len(page.Messages))}
	for i, m := range page.Messages {
		wire.Messages[i] = api.StreamMessageOf(m)
	}
	wire.Basis = page.Basis
	wire.SnapshotValid = page.SnapshotValid
	wire.PartlyErased = page.PartlyErased
	wire.BeforeGap = page.BeforeGap
	wire.Omitted = page.Omitted
	if dedupID != "" { // look up the dedup id after reading the page, so that no append in the page is missed
		if wire.Appended, err = s.resultsForDedupID(c, key, dedupID); err != nil {
			return err
		}
	}
	return c.respond(http.StatusOK, wire)
}

// resultsForDedupID returns the results of the earlier publish with this dedup id, as a retry would get them. Only a user who
// may publish learns where copies were routed.
func (s *server) resultsForDedupID(c *call, key, dedupID string) (results []api.Published, err error) {
	found, err := s.Queries.Appended(c.ctx(), c.nameParam(), key, dedupID)
	for _, m := range found {
		result := commands.Published{MessageID: m.MessageID, OriginMessageID: m.MessageID, Offset: &m.Offset, Version: m.Version, Duplicate: true}
		if s.hasRight(c, access.Publish, c.nameParam()) {
			result.RoutedTo = m.RoutedTo
			result.DeadLetteredIn = m.DeadLetteredIn
		}
		results = append(results, publishedOf(result))
	}
	return results, err
}

// checkQueryAndMarkUsed returns the error from parsing the query parameters, if any. Otherwise it marks the stream as recently
// used.
func (s *server) checkQueryAndMarkUsed(c *call) error {
	if c.query.err != nil {
		return c.query.err
	}
	return s.Commands.Touch(c.ctx(), c.nameParam(), 0)
}
