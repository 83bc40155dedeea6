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
	id: "takeOverArchive", summary: "Let a restored database write to the continuous archive of its original",
	about:     "The original can no longer continue the archive, and the erasures of this database are applied to it. The request is idempotent.",
	responses: []response{{status: http.StatusNoContent, doc: "The archive belongs to this database."}},
}

func (s *server) takeOverArchive(c *call) error {
	if err := s.Log.Store.TakeOverArchive(c.ctx()); err != nil {
		return err
	}
	s.Logger.Warn("this database has taken over the continuous archive", "actor", c.actor)
	c.w.WriteHeader(http.StatusNoContent)
	return nil
}
