package eventstore

import (
	"context"
	"errors"
	"log/slog"
	"time"
)

const (
	makePartitionsSQL = `-- eventstore.makePartitions
select leat.make_partitions()`
	extendLogSQL = `-- eventstore.extendLog
select leat_core.make_partitions()`
	closePartitionsSQL = `-- eventstore.closePartitions
select leat_core.close_partitions($1)`
	endPartitionSQL = `-- eventstore.endPartition
select leat_core.end_partition($1)`
)

// partitionCloseBudget limits how long one run of Maintain spends closing partitions (recording summaries of finished ones),
// because no new ones can be created meanwhile. After an upgrade from a release without closed partitions, the whole
// log has to be closed.
const partitionCloseBudget = 5 * time.Second

// Maintain creates partitions ahead of the position sequence, and rolls over old ones. It also detects a database
// restore, and partitions that were dropped by hand. Call it every few seconds.
func (s *Store) Maintain(ctx context.Context) error {
	return errors.Join(s.renewPlansAfterClosing(ctx), s.maintainPartitions(ctx), s.EndPartition(ctx), s.NoticeRestore(ctx, false), s.TrimGaps(ctx))
}

// MakePartitions creates missing log partitions, and closes (records summaries of) all finished ones that are due.
// Several brokers may call it at the same time. It blocks no transaction.
func (s *Store) MakePartitions(ctx context.Context) error {
	_, err := s.pool.Exec(ctx, makePartitionsSQL)
	return err
}

// ExtendLog only creates the missing partitions. It reads no events, so it is fast enough to run at startup.
func (s *Store) ExtendLog(ctx context.Context) error {
	_, err := s.pool.Exec(ctx, extendLogSQL)
	return err
}

// maintainPartitions creates missing log partitions, and then spends up to about partitionCloseBudget marking finished ones as closed.
func (s *Store) maintainPartitions(ctx context.Context) error {
	if err := s.ExtendLog(ctx); err != nil {
		return err
	}
	var closed int
	err := s.pool.QueryRow(ctx, closePartitionsSQL, partitionCloseBudget).Scan(&closed)
	if closed > 0 {
		s.closedPartitions.Store(true)
	}
	return err
}

// EndPartition rolls over to the next partition if the current one's first event is older than PartitionAge. Several
// brokers may call it concurrently. Appends wait for it up to 50 ms at a time.
func (s *Store) EndPartition(ctx context.Context) error {
	if s.PartitionAge <= 0 {
		return nil
	}
	var ended bool
	if err := s.pool.QueryRow(ctx, endPartitionSQL, s.PartitionAge).Scan(&ended); err != nil || !ended {
		return err
	}
	s.logger().Info("a partition of the log has ended, because it is old", "age", s.PartitionAge)
	return s.maintainPartitions(ctx)
}

func (s *Store) logger() *slog.Logger {
	if s.Logger != nil {
		return s.Logger
	}
	return slog.Default()
}
