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

// closeFor bounds the time for which one run of Maintain closes partitions, because none can be made meanwhile. After an
// upgrade from a release without closed partitions, the whole log is due.
const closeFor = 5 * time.Second

// Maintain makes partitions ahead of the sequence, and ends partitions that are old. It also notices when
// the database was restored, or when partitions were dropped by hand. Call it every some seconds.
func (s *Store) Maintain(ctx context.Context) error {
	return errors.Join(s.tendPartitions(ctx), s.EndPartition(ctx), s.NoticeRestore(ctx, false), s.TrimGaps(ctx))
}

// MakePartitions makes the partitions that are missing, and closes all that are due. Several brokers may call it at the
// same time. No transaction has to wait for it.
func (s *Store) MakePartitions(ctx context.Context) error {
	_, err := s.pool.Exec(ctx, makePartitionsSQL)
	return err
}

// ExtendLog only makes the partitions that are missing. It reads no events, so a start can wait for it.
func (s *Store) ExtendLog(ctx context.Context) error {
	_, err := s.pool.Exec(ctx, extendLogSQL)
	return err
}

// tendPartitions is MakePartitions with the time limit closeFor.
func (s *Store) tendPartitions(ctx context.Context) error {
	if err := s.ExtendLog(ctx); err != nil {
		return err
	}
	_, err := s.pool.Exec(ctx, closePartitionsSQL, closeFor)
	return err
}

// EndPartition ends the partition for new events if its first event is older than
// PartitionAge. Several brokers may call it at the same time. No transaction has to wait for
// it.
func (s *Store) EndPartition(ctx context.Context) error {
	if s.PartitionAge <= 0 {
		return nil
	}
	var ended bool
	if err := s.pool.QueryRow(ctx, endPartitionSQL, s.PartitionAge).Scan(&ended); err != nil || !ended {
		return err
	}
	s.logger().Info("a partition of the log has ended, because it is old", "age", s.PartitionAge)
	return s.tendPartitions(ctx)
}

func (s *Store) logger() *slog.Logger {
	if s.Logger != nil {
		return s.Logger
	}
	return slog.Default()
}
