package archive

import (
	"context"
	"encoding/hex"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
)

const (
	setPseudonymKeySQL = `-- archive.setPseudonymKey
select set_config('leat.pseudonym_key', $1, true)`

	spendUndoneSQL = `-- archive.spendUndone
select (select max(e.position) from leat.events e), exists (select from leat_core.logged_spent(0)) or exists (
    select from leat.events e
    where e.channel_id is null and e.message_ids is not null and e.kind = 'log.dropped' and e.data -> 'spentVersions' <> '[]')
from leat_core.spend_undone($1)`
)

// spendVersions prevents the reuse of key versions that were assigned after the restore point. It appends events to
// record that, and returns the last position before them.
func (r *Restore) spendVersions(ctx context.Context, tx pgx.Tx) (loaded eventstore.Position, err error) {
	key, pseudonyms := r.config.PseudonymKey, false
	batch := &pgx.Batch{}
	if key != nil {
		batch.Queue(setPseudonymKeySQL, hex.EncodeToString(key))
		batch.Queue(`refresh materialized view leat.pseudonym_key`)
	}
	batch.Queue(spendUndoneSQL, r.result.To).QueryRow(func(row pgx.Row) error { return row.Scan(&loaded, &pseudonyms) })
	if err = tx.SendBatch(ctx, batch).Close(); pseudonyms && key == nil {
		r.notef("Without --pseudonym-key, keys of versioned streams may get versions again that they had before an erasure or an earlier restore.")
	}
	return loaded, err
}
