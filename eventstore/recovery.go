package eventstore

import (
	"github.com/jackc/pgx/v5/pgconn"

	"leat/eventstore/pgsession"
)

// Survive is [pgsession.Survive].
func Survive(config *pgconn.Config) { pgsession.Survive(config) }

// Writable is [pgsession.Writable].
func Writable(config *pgconn.Config) { pgsession.Writable(config) }

func recovering(pg *pgconn.PgError) bool { return pgsession.Recovering(pg) }
