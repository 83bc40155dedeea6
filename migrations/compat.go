package migrations

import (
	"context"
	"io/fs"

	"github.com/jackc/pgx/v5/pgxpool"
)

// Status compares a database with this binary.
//
// Deprecated: Use the Result of Inspect.
type Status struct {
	Version          int64    // schema version of the database; 0 if it is empty
	Latest           int64    // schema version of this binary
	Pending          []string // file names of the migrations that Run would apply
	FunctionsCurrent bool     // whether Run would leave the functions alone
}

// Current reports whether Run has nothing to do.
func (s Status) Current() bool { return s.Version == s.Latest && s.FunctionsCurrent }

// ReadStatus reports what Run would do.
//
// Deprecated: Use Inspect.
func ReadStatus(ctx context.Context, pool *pgxpool.Pool, functions ...fs.FS) (Status, error) {
	r, err := Inspect(ctx, pool, functions...)
	if err != nil {
		return Status{}, err
	}
	return Status{Version: r.From, Latest: r.To, Pending: r.Applied, FunctionsCurrent: !r.Functions}, nil
}
