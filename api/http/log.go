package httpapi

import (
	"net/http"
	"strings"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/domain"
)

var getLogDoc = operation{
	id: "getLog", cacheable: true, summary: "List the partitions of the log, and what keeps each from being dropped",
	responses: okResponses[api.Log]("The log. Partitions before begin are compacted: they hold only the events of needed messages."),
}

func (s *server) getLog(c *call) error {
	state, err := s.Log.State(c.ctx())
	if err != nil {
		return err
	}
	seal, at, err := s.Log.Store.LastSeal(c.ctx())
	if err != nil {
		return err
	}
	log := api.LogOf(state, api.SealOf(seal, at))
	log.Sealing = s.Log.Sealed
	return c.respond(http.StatusOK, log)
}

var sealLogDoc = operation{
	id: "sealLog", summary: "Seal the log up to its settled position, now",
	description: "A seal is a log.sealed event. It has a digest of all events since the seal before, and of the digest of that seal.",
	bodies:      optionalJSONBody[struct{}](),
	responses: okResponses[api.SealResult](
		"The last seal. It is an older one if there are no new events, or if another broker is sealing the log."),
}

func (s *server) sealLog(c *call) error {
	var none struct{}
	if err := c.decodeBody(&none); err != nil {
		return err
	}
	if err := s.Log.Store.SealAll(c.ctx(), 0); err != nil {
		return err
	}
	seal, at, err := s.Log.Store.LastSeal(c.ctx())
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.SealResult{Seal: api.SealOf(seal, at)})
}

var verifyLogDoc = operation{
	id: "verifyLog", summary: "Compare the log with its seals, in pages", readOnly: true,
	description: "Each page checks that every seal continues the seal before, and that the events are those that were sealed. " +
		"Follow nextCursor to the end of the chain.",
	bodies: optionalJSONBody[struct{}](),
	query: []parameter{
		queryParameter[string]("cursor", "nextCursor of the page before; default: the beginning of the log"),
		queryParameter[string]("expect", "a digest that a seal of the chain must have; met says whether this page has it"),
	},
	responses: okResponses[api.ChainPage]("The result for this page."),
}

func (s *server) verifyLog(c *call) error {
	var (
		none   struct{}
		expect *domain.Digest
	)
	if c.query.has("expect") {
		digest, err := domain.ParseDigest(c.query.text("expect"))
		if err != nil {
			return invalidFieldError("expect", "must be a digest of 64 hexadecimal digits")
		}
		expect = &digest
	}
	if err := c.decodeBody(&none); err != nil {
		return err
	}
	after, err := s.chainPointFromCursor(c)
	if err != nil {
		return err
	}
	page, err := s.Queries.VerifyChain(c.ctx(), after, expect)
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.ChainPageOf(page))
}

func (s *server) chainPointFromCursor(c *call) (domain.ChainPoint, error) {
	if !c.query.has("cursor") {
		return s.Log.Store.ChainStart(c.ctx())
	}
	point, err := domain.ParseChainPoint(c.query.text("cursor"))
	if err != nil {
		return point, invalidFieldError("cursor", "must be the nextCursor of a page")
	}
	return point, nil
}

var listLogTransactionsDoc = operation{
	id: "listLogTransactions", summary: "List the spans of transactions in a range of the log; leat archive stores them",
	query: []parameter{
		queryParameter[domain.Position]("from", "first position; required"),
		queryParameter[domain.Position]("to", "last position; required"),
	},
	responses: okResponses[api.LogTransactions]("The spans."),
}

// positionRange reads the required parameters from and to.
func positionRange(c *call) (from, to domain.Position, err error) {
	from, to = c.query.position("from"), c.query.position("to")
	if from == 0 {
		return 0, 0, invalidFieldError("from", "must be a position of the log")
	}
	if to < from {
		return 0, 0, invalidFieldError("to", "must be a position of the log, and not before from")
	}
	return from, to, nil
}

func (s *server) listLogTransactions(c *call) error {
	from, to, err := positionRange(c)
	if err != nil {
		return err
	}
	spans, err := s.Log.Store.Transactions(c.scanContext(), from, to)
	if err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.LogTransactions{Spans: spans})
}

var noteArchiveDoc = operation{
	id: "noteArchive", summary: "Record that an archive has a range of the log; leat archive does this",
	description: "This appends a log.archived event, and is idempotent.",
	bodies:      jsonBody[api.ArchivedRange](),
	responses:   okResponses[api.ArchiveResult]("The log has the event."),
}

func (s *server) recordArchivedRange(c *call) error {
	var r api.ArchivedRange
	if err := c.decodeBody(&r); err != nil {
		return err
	}
	file, err := domain.ParseDigest(r.SHA256)
	if err != nil {
		return invalidFieldError("sha256", "must be 64 hexadecimal digits")
	}
	digest, err := domain.ParseDigest(r.Digest)
	if err != nil {
		return invalidFieldError("digest", "must be 64 hexadecimal digits")
	}
	if r.Erased < 0 {
		return invalidFieldError("erased", "must not be negative")
	}
	if r.From < 1 || r.To < r.From || r.Events < 0 {
		return invalidFieldError("to", "must not be less than from, nor from less than 1")
	}
	if r.File == "" || len(r.File) > 255 || strings.ContainsRune(r.File, 0) {
		return invalidFieldError("file", "must have 1 to 255 bytes, without NUL")
	}
	position, err := s.Log.Store.NoteArchive(c.ctx(), c.actor, eventstore.ArchivedRange{
		From: r.From, To: r.To, Events: r.Events, File: r.File, SHA256: file, Digest: digest, Erased: r.Erased,
	})
	if err != nil {
		return err
	}
	result := api.ArchiveResult{Position: position}
	if r.Erased > 0 {
		if result.Receipt, err = s.Log.Store.ErasureReceipt(file); err != nil {
			return err
		}
	}
	return c.respond(http.StatusOK, result)
}
