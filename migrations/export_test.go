package migrations

import (
	"context"
	"io/fs"
	"log/slog"

	"github.com/jackc/pgx/v5/pgxpool"
)

// UpgradeFiles does the same as Upgrade, with other migrations than those in the binary.
var UpgradeFiles = run

// RunFiles does the same as Run, with other migrations than those in the binary.
func RunFiles(ctx context.Context, pool *pgxpool.Pool, numbered fs.FS, functions []fs.FS) (Result, error) {
	return run(ctx, pool, slog.New(slog.DiscardHandler), numbered, functions)
}
