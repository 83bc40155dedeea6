package migrations

import (
	"context"
	"io/fs"
	"log/slog"

	"github.com/jackc/pgx/v5/pgxpool"
)

// UpgradeFiles does the same as Upgrade, with other migrations than those in the binary.
func UpgradeFiles(ctx context.Context, pool *pgxpool.Pool, logger *slog.Logger, numbered fs.FS, functions []fs.FS) (Result, error) {
	return run(ctx, upgrade{pool: pool, logger: logger}, numbered, functions)
}

// ReadPlanOfFiles does the same as ReadPlan, with other migrations than those in the binary.
var ReadPlanOfFiles = readPlan

// RunFiles does the same as Run, with other migrations than those in the binary.
func RunFiles(ctx context.Context, pool *pgxpool.Pool, numbered fs.FS, functions []fs.FS) (Result, error) {
	return UpgradeFiles(ctx, pool, slog.New(slog.DiscardHandler), numbered, functions)
}
