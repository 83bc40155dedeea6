package eventstore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
	"leat/eventstore/evidence"
)

// Selects the Merkle tree segment to sign: the last one, unless the log was restored after it, because the original
// database may have a different tree of that size. A log without seals has nothing to sign: its segments cover only the
// events that retention has kept.
const segmentToSignSQL = `-- eventstore.segmentToSign
select s.last_position, s.size, s.root, coalesce(s.checkpoint, ''),
       case when o.restored = coalesce(h.restored, 0) then o.origin end, coalesce(o.previous, '')
from (select s.last_position, s.size, s.root, s.checkpoint from leat.tree_segments s order by s.last_position desc limit 1) s
left join leat.log_origin o on true
left join leat.home h on true
where s.last_position >= coalesce(h.restored, 0) and exists (select from leat_core.last_seal())`

const setLogOriginSQL = `-- eventstore.setLogOrigin
insert into leat.log_origin as o (origin, restored)
values ($1, coalesce((select h.restored from leat.home h), 0))
on conflict (singleton) do update set origin = excluded.origin, previous = o.origin, restored = excluded.restored
where o.restored <> excluded.restored`

const saveCheckpointSQL = `-- eventstore.saveCheckpoint
update leat.tree_segments s set checkpoint = $2 where s.last_position = $1`

// signCheckpoint signs a checkpoint (Merkle tree size and root) for the last seal with the current keys. The seal is durable by
// now, so a crash cannot take back what was signed.
func (s *Store) signCheckpoint(ctx context.Context) error {
	if s.KeyFile == "" {
		return nil
	}
	keys, err := evidence.ReadKeys(s.KeyFile)
	if err == nil {
		err = s.withIndexScans(ctx, func(tx pgx.Tx) error { return s.signCheckpointTx(ctx, tx, keys) })
	}
	if err != nil {
		return fmt.Errorf("sign a checkpoint: %w", FromPg(err))
	}
	return nil
}

func (s *Store) signCheckpointTx(ctx context.Context, tx pgx.Tx, keys evidence.Keys) error {
	var (
		c      evidence.Checkpoint
		to     domain.Position
		root   []byte
		stored string
		origin *string
		last   = s.lastSignedCheckpoint.Load() // the last signed checkpoint; loaded first, so it cannot be newer than the query's result
	)
	switch err := tx.QueryRow(ctx, segmentToSignSQL).Scan(&to, &c.Size, &root, &stored, &origin, &c.Previous); {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case err != nil:
		return err
	case origin == nil:
		if _, err := tx.Exec(ctx, setLogOriginSQL, keys.Name()+"/"+strings.ToLower(rand.Text()[:16])); err != nil {
			return err
		}
		return s.signCheckpointTx(ctx, tx, keys)
	}
	c.Origin = *origin
	copy(c.Root[:], root)
	if last != nil && last.Origin == c.Origin && *last != c {
		proof, err := (&prover{ctx: ctx, tx: tx, treeSize: c.Size}).consistencyProof(last.Size)
		if err == nil {
			err = c.Extends(*last, proof)
		}
		if err != nil {
			return fmt.Errorf("the log does not continue the last checkpoint of this broker: %w", err)
		}
	}
	signed, err := c.Sign(keys)
	if err == nil && signed != stored {
		_, err = tx.Exec(ctx, saveCheckpointSQL, to, signed)
	}
	if err == nil {
		s.lastSignedCheckpoint.Store(&c)
	}
	return err
}

// SignedCheckpoint is the log's latest signed Merkle tree head.
type SignedCheckpoint struct {
	Text        string          // in the format of C2SP; "" until there is an event to seal
	To          domain.Position // the last position that it covers
	Digest      string          // of the seal that has its root; "" if there is none
	Consistency [][]byte        // RFC 6962 consistency proof from the size that was asked for
	SinceTo     domain.Position // the last position covered by the older tree of the consistency proof
	Keys        []string        // this broker's public keys; if there is a checkpoint, also listed under the log's name

	parsed evidence.Checkpoint
}

const lastCheckpointSQL = `-- eventstore.lastCheckpoint
select s.checkpoint, s.last_position
from leat.tree_segments s
where s.checkpoint is not null
order by s.last_position desc
limit 1`

func lastCheckpoint(ctx context.Context, db poolOrTx) (c SignedCheckpoint, err error) {
	switch err := db.QueryRow(ctx, lastCheckpointSQL).Scan(&c.Text, &c.To); {
	case errors.Is(err, pgx.ErrNoRows):
		return c, nil
	case err != nil:
		return c, err
	}
	c.parsed, err = evidence.ParseCheckpoint(c.Text)
	return c, err
}

// SignedTo returns the last position that a signed checkpoint covers, or 0.
func (s *Store) SignedTo(ctx context.Context) (domain.Position, error) {
	c, err := lastCheckpoint(ctx, s.pool)
	return c.To, FromPg(err)
}

func noCheckpointError() error {
	return domain.NewError(domain.NotFound, "No signed checkpoint covers this. Run leat signing-key create FILE, and start the broker with --signing-key FILE --seal 1m.")
}

// Checkpoint returns the last signed checkpoint. If since is the size of an older one, the result
// proves that the log has only grown. A broker with a key seals the log if there is no checkpoint yet.
func (s *Store) Checkpoint(ctx context.Context, since int64) (c SignedCheckpoint, err error) {
	if err = s.signCheckpoint(ctx); err == nil {
		c, err = lastCheckpoint(ctx, s.pool)
	}
	if err == nil && c.Text == "" && s.KeyFile != "" {
		err = s.SealAll(ctx, 0)
	}
	if err == nil {
		err = s.withRepeatableRead(ctx, func(tx pgx.Tx) (err error) {
			if c, err = lastCheckpoint(ctx, tx); err != nil {
				return err
			}
			seal, err := sealOf(ctx, tx, c.To)
			if err != nil {
				return err
			}
			if seal.Size == c.parsed.Size && seal.Root == c.parsed.Root {
				c.Digest = seal.Digest.String()
			}
			p := &prover{ctx: ctx, tx: tx, treeSize: c.parsed.Size}
			if c.Consistency, err = p.consistencyProof(since); err == nil {
				c.SinceTo, err = p.lastPositionAtSize(since)
			}
			return err
		})
	}
	if err == nil && c.Text == "" && s.KeyFile == "" {
		err = noCheckpointError()
	}
	if err == nil && s.KeyFile != "" {
		var keys evidence.Keys
		keys, err = evidence.ReadKeys(s.KeyFile)
		if c.Text != "" {
			keys = keys.WithOrigin(c.parsed.Origin)
		}
		c.Keys = keys.Public()
	}
	return c, FromPg(err)
}
