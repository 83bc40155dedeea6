package server

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5/pgxpool"
)

// newestTestedPostgres is the newest major version of PostgreSQL that Leat's tests run on. .ci/run reads it here.
const newestTestedPostgres = 19

const postgresMajorSQL = `-- server.postgresMajor
select current_setting('server_version_num')::integer / 10000`

// untestedPostgresWarning returns a warning if the server is newer than any that Leat was tested on, and otherwise "".
func untestedPostgresWarning(ctx context.Context, pool *pgxpool.Pool) (string, error) {
	var major int
	if err := pool.QueryRow(ctx, postgresMajorSQL).Scan(&major); err != nil || major <= newestTestedPostgres {
		return "", err
	}
	return fmt.Sprintf("PostgreSQL %d is newer than any version that this leat was tested on (up to %d), so its guarantees may not hold: "+
		"look for a newer leat", major, newestTestedPostgres), nil
}

// checkPostgresVersion warns of an untested server. That is no fault, since Leat probably works on it.
func (d *doctor) checkPostgresVersion(ctx context.Context) {
	switch warning, err := untestedPostgresWarning(ctx, d.pool); {
	case err != nil:
		d.fail("version", "", "%v", err)
	case warning != "":
		d.pass("version", "warning: %s", warning)
	}
}
