package projections

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

const (
	// A catalog without channels may have been recreated, in which case its sequences must be restored.
	wrongCatalogSQL = `-- projections.wrongCatalog
select not exists (select from leat.channels) or exists (select from leat_core.verify_catalog()),
       array(select 'leat.' || t.name from leat_core.catalog_tables() t)`
	rebuildCatalogSQL = `-- projections.rebuildCatalog
select leat_core.rebuild_catalog()`
)

// restoreCatalog waits for open transactions only if there is something to restore.
func (v *Views) restoreCatalog(ctx context.Context, wait time.Duration) error {
	var (
		wrong  bool
		tables []string
		rows   int64
	)
	if err := v.pool.QueryRow(ctx, wrongCatalogSQL).Scan(&wrong, &tables); err != nil || !wrong {
		return err
	}
	err := eventstore.Exclusive(ctx, v.pool, wait, tables, func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, rebuildCatalogSQL).Scan(&rows)
	})
	if err == nil && rows > 0 {
		v.logger.Warn("the catalog differed from the log, and was restored", "rows", rows)
	}
	return err
}
