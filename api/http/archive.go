package httpapi

import (
	"log/slog"
	"net/http"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/queries"
)

// OfArchive returns a handler that serves message lookups, search and reconciliation directly from an archive, without
// a database or authentication. It is meant for a client in the same process.
func OfArchive(r *archive.Reader, logger *slog.Logger) http.Handler {
	store := &eventstore.Store{Archive: r}
	all := New(Config{Queries: queries.OfArchive(r), Log: &eventstore.Retention{Store: store}, Logger: logger})
	some := http.NewServeMux()
	some.Handle("GET /v1/messages/", all)
	some.Handle("POST /v1/find", all)
	some.Handle("POST /v1/reconcile", all)
	return some
}

// A request with headerSkipDamaged accepts a result that leaves out the damaged files of the archive. The response then
// names them in headerDamagedFiles, or in a last line {"error": Problem} if it is NDJSON.
const (
	headerSkipDamaged  = "Leat-Skip-Damaged"
	headerDamagedFiles = "Leat-Damaged"
)

// applySkipDamagedHeader applies headerSkipDamaged, except to a response that other requests may share.
func (c *call) applySkipDamagedHeader() {
	if c.r.Header.Get(headerSkipDamaged) == "true" && !c.op.cacheable {
		ctx, skipped := archive.SkipDamaged(c.ctx())
		c.r = c.r.WithContext(ctx)
		c.skippedFilesError = skipped
	}
}

// skippedFilesProblem returns the problem that describes the files that the request has skipped, or nil.
func (c *call) skippedFilesProblem() *api.Problem {
	if c.skippedFilesError == nil || c.skippedFilesError() == nil {
		return nil
	}
	p, _ := api.ProblemOf(c.skippedFilesError())
	return p
}

var takeOverArchiveDoc = operation{
	id: "takeOverArchive", summary: "Let a restored database replace its original",
	description: "Its mirrors continue, and it may write to the original's archives. The original can then no longer continue them, " +
		"and the erasures of this database are applied to them. The request is idempotent, and needs no archive.\n\n" +
		"The broker first repeats the erasures and revocations that its continuous archive records, and the database lacks. " +
		"They may include the caller's own credentials. If no administrator can log in afterwards, it writes a new token to its --token-file.",
	responses: okResponses[api.Takeover]("This database has replaced its original, even if there are failures."),
}

func (s *server) takeOverArchive(c *call) error {
	c.mayHaveCommitted = true // each step commits
	result, err := s.TakeOver(c.ctx(), c.actor)
	s.refreshAccess(c)
	if err != nil {
		return err
	}
	s.Logger.Warn("this database has taken over from its original",
		"actor", c.actor, "erased", len(result.Erased), "revocations", len(result.Revocations), "failures", result.Failures)
	return c.respond(http.StatusOK, result)
}
