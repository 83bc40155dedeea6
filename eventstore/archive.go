package eventstore

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/evidence"
)

// ArchivedRange is the data of a log.archived event: a file of an archive holds the events from From to To. The range
// never splits a seal (a range of events in the log's hash chain).
type ArchivedRange struct {
	From   domain.Position `json:"from"`
	To     domain.Position `json:"to"`
	Events int64           `json:"events"`
	File   string          `json:"file"`
	SHA256 domain.Digest   `json:"sha256"` // the file's checksum
	Digest domain.Digest   `json:"digest"` // digest of the hash chain at position To
	// The file was rewritten to apply the erasures up to this position.
	Erased domain.Position `json:"erased,omitempty"`
}

const findArchiveSQL = `-- eventstore.findArchive
select leat_core.digest_at($1),
       exists (select from leat.log_begin b where b.first_position > $1) or exists (select from leat.home h where h.restored > $1),
       (select min(n.position) from leat_core.log_notes('log.archived', $1) n where n.data @> $2::jsonb)`

const appendLogArchivedSQL = `-- eventstore.appendLogArchived
select leat_core.append('log.archived', null, $1, '{}', $2::jsonb || leat_core.log_stamp())`

// NoteArchive appends a log.archived event and returns its position. From then on, retention treats the range as
// archived, and later seals cover the file's checksum. It is idempotent. The range must end where a seal ends, and have
// that seal's digest. For a file rewritten by an erasure, retention or a restore may have removed the seal from the
// log.
func (s *Store) NoteArchive(ctx context.Context, actor string, r ArchivedRange) (position domain.Position, err error) {
	data, err := json.Marshal(r)
	if err != nil {
		return 0, err
	}
	err = s.withIndexScans(ctx, func(tx pgx.Tx) error {
		var digest *string
		var left bool
		var noted *domain.Position
		if err := tx.QueryRow(ctx, findArchiveSQL, r.To, string(data)).Scan(&digest, &left, &noted); err != nil {
			return err
		}
		switch {
		case (digest == nil || *digest != r.Digest.String()) && (!left || r.Erased == 0):
			e := domain.NewError(domain.InvalidField, "must be the digest of the seal that ends at position %d", r.To)
			e.Field = "digest"
			return e
		case noted != nil:
			position = *noted
			return nil
		default:
			return tx.QueryRow(ctx, appendLogArchivedSQL, actor, string(data)).Scan(&position)
		}
	})
	if err != nil {
		return 0, fmt.Errorf("note an archive of the log: %w", FromPg(err))
	}
	return position, nil
}

// ErasureReceipt returns a statement that an erasure wrote the archive file with the given checksum, signed if the
// store has a key (see evidence.Keys.Receipt). The file must have been recorded with NoteArchive.
func (s *Store) ErasureReceipt(file domain.Digest) (receipt string, err error) {
	var keys evidence.Keys
	if s.KeyFile != "" {
		if keys, err = evidence.ReadKeys(s.KeyFile); err != nil {
			return "", err
		}
	}
	return keys.Receipt(file)
}

const takeOverArchiveSQL = `-- eventstore.takeOverArchive
with archiver as (
    update leat.archiver a
    set owned_since = greatest(a.owned_since, (select h.copied from leat.home h)),
        needs_takeover = false,
        failure = case when a.needs_takeover then '' else a.failure end,
        unfinished = true
    returning 1
), home as (
    update leat.home h
    set needs_takeover = false,
        taken_over_at = clock_timestamp()
    where h.copied is not null or exists (select from archiver)
    returning 1
)
select from archiver union all select from home`

// TakeOverArchive declares that this database, a restored copy, replaces its original. Its mirrors then continue, and it
// may write to the original's archives, which the original loses. It is idempotent, and returns NotFound if the database
// was never a copy and has no continuous archive.
func (s *Store) TakeOverArchive(ctx context.Context) error {
	done, err := s.pool.Exec(ctx, takeOverArchiveSQL)
	if err != nil {
		return fmt.Errorf("take over from the original: %w", FromPg(err))
	} else if done.RowsAffected() == 0 {
		return domain.NewError(domain.NotFound, "There is nothing to take over: the database is no copy, and has no continuous archive.")
	}
	return nil
}
