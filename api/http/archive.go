package httpapi

import (
	"log/slog"
	"net/http"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/queries"
)

// OfArchive serves the routes about past messages from an archive alone, without a database and without users. It is meant
// for a client in the same process.
func OfArchive(r *archive.Reader, logger *slog.Logger) http.Handler {
	store := &eventstore.Store{Archive: r}
	all := New(Config{Queries: queries.OfArchive(r), Log: &eventstore.Retention{Store: store}, Logger: logger})
	some := http.NewServeMux()
	some.Handle("GET /v1/messages/", all)
	some.Handle("POST /v1/find", all)
	some.Handle("POST /v1/reconcile", all)
	return some
}
