package httpapi

import (
	"log/slog"
	"net/http"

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

var takeOverArchiveDoc = operation{
	id: "takeOverArchive", summary: "Let a restored database replace its original",
	about: "Its mirrors continue, and it may write to the original's archives. The original can then no longer continue them, " +
		"and the erasures of this database are applied to them. The request is idempotent, and needs no archive.",
	responses: []response{{status: http.StatusNoContent, doc: "This database has replaced its original."}},
}

func (s *server) takeOverArchive(c *call) error {
	if err := s.Log.Store.TakeOverArchive(c.ctx()); err != nil {
		return err
	}
	s.Logger.Warn("this database has taken over from its original", "actor", c.actor)
	c.w.WriteHeader(http.StatusNoContent)
	return nil
}
