package projections

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

const (
	// wrongCatalogSQL reports whether the catalog needs a rebuild, and lists its tables. One without channels always
	// does, because it may have been recreated, and its sequences must then be restored.
	wrongCatalogSQL = `-- projections.wrongCatalog
select not exists (select from leat.channels) or exists (select from leat_core.verify_catalog()),
       array(select 'leat.' || t.name from leat_core.catalog_tables() t)`
	rebuildCatalogSQL = `-- projections.rebuildCatalog
select leat_core.rebuild_catalog()`
)

// restoreCatalog rebuilds the catalog tables if they are empty or differ from the log. Only then does it wait for open
// transactions.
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
