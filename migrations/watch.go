package migrations

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/supervise"
)

// versionCheckInterval is how often a broker checks whether a newer release has upgraded its database.
const versionCheckInterval = time.Second

const versionSQL = `-- migrations.version
select max(version_id) from leat.schema_versions`

// Watch blocks until a newer release has upgraded the database, and returns a *NewerError. The
// caller must then stop using the database. Watch returns nil when ctx ends.
func Watch(ctx context.Context, pool *pgxpool.Pool) error {
	want, err := readTarget(migrationFiles, nil)
	if err != nil {
		return err
	}
	task := supervise.DeclareWork("schema", fmt.Sprintf(`(select max(v.version_id) from leat.schema_versions v) <> %d`, want.version))
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(versionCheckInterval):
		}
		for idle := true; idle; {
			idle = supervise.SleepIfIdle(ctx, task, nil)
		}
		// Errors are ignored here, because the readiness check reports a database outage.
		var version int64
		asking, cancel := context.WithTimeout(ctx, 15*time.Second) // the connection may hang without an error
		err := pool.QueryRow(asking, versionSQL).Scan(&version)
		cancel()
		if err == nil && version > want.version {
			return &NewerError{Database: version, Binary: want.version}
		}
	}
}
