package eventstore

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore/domain"
)

// RedigestLastSeal returns the last seal as a forger would compute it from the events that are there now.
func (s *Store) RedigestLastSeal(ctx context.Context) (*domain.Seal, error) {
	seal, _, err := s.LastSeal(ctx)
	if err != nil {
		return nil, err
	}
	return seal, s.withIndexScans(ctx, func(tx pgx.Tx) (err error) {
		var check chainCheck
		seal.Blocks, err = check.verifyBlocks(ctx, tx, blocksOf([]domain.Seal{*seal}))
		seal.Events = check.Events
		seal.Digest = sealDigest(seal)
		return err
	})
}

// PruneLastSegment reduces the last Merkle tree segment to the given events, as retention does.
func (s *Store) PruneLastSegment(ctx context.Context, keep ...domain.Position) error {
	return s.withIndexScans(ctx, func(tx pgx.Tx) error {
		list, err := querySegments(ctx, tx, lastSegmentSQL)
		if err != nil {
			return err
		}
		last := list[0]
		if err := hashLeafGroups(ctx, tx, last, []int64{last.First}); err != nil {
			return err
		}
		if err := last.Prune(keep); err != nil {
			return err
		}
		_, err = tx.Exec(ctx, pruneSegmentSQL, last.To, last.Members, last.Hashes, last.Salts)
		return err
	})
}

// PartitionsHeld verifies the first page of the chain, and counts the partitions that its transaction then has locked.
func (s *Store) PartitionsHeld(ctx context.Context) (page domain.ChainPage, n int, err error) {
	err = s.withRepeatableRead(ctx, func(tx pgx.Tx) error {
		if err := (*chainCheck)(&page).verifyPage(ctx, tx, nil); err != nil {
			return err
		}
		return tx.QueryRow(ctx, `select count(*) from pg_locks l join leat.partitions p on p.oid = l.relation where l.pid = pg_backend_pid()`).Scan(&n)
	})
	return page, n, err
}
