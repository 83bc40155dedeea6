package projection

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"leat/api/client"
	"leat/eventstore/domain"
)

// storedOffset is the last message of a partition that was applied.
type storedOffset struct {
	offset domain.Offset
	id     domain.MessageID
}

// offsets are the rows of one point.
type offsets struct {
	table         string // quoted
	stream, point string
}

// create needs no right to create tables if the table exists.
func (c offsets) create(ctx context.Context, db DB) error {
	err := pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		var missing bool
		if err := tx.QueryRow(ctx, `-- projection.missing
			select to_regclass($1) is null`, c.table).Scan(&missing); err != nil || !missing {
			return err
		}
		// Runners start together, and "if not exists" alone lets one of them fail.
		_, err := tx.Exec(ctx, `-- projection.create
			select pg_advisory_xact_lock(hashtext('leat_offsets'));
			create table if not exists `+c.table+` (
				stream text not null,
				point text not null,
				partition integer not null,
				stream_offset bigint not null,
				message_id bigint not null,
				primary key (stream, point, partition)
			)`)
		return err
	})
	if err != nil {
		return fmt.Errorf("create offsets %s: %w", c.table, err)
	}
	return nil
}

// lock returns the offsets of a batch's partitions, and keeps other runners from them until the transaction ends.
func (c offsets) lock(ctx context.Context, tx pgx.Tx, batch []client.Message) (map[int]storedOffset, error) {
	partitions := make([]int, len(batch))
	for i, m := range batch {
		partitions[i] = m.Lease.Partition
	}
	rows, _ := tx.Query(ctx, `-- projection.lock
		insert into `+c.table+` as c select distinct $1::text, $2::text, p, -1, 0 from unnest($3::integer[]) p order by p
		on conflict (stream, point, partition) do update set stream_offset = c.stream_offset
		returning partition, stream_offset, message_id`, c.stream, c.point, partitions)
	var (
		last       = map[int]storedOffset{}
		partition  int
		offset, id int64
	)
	_, err := pgx.ForEachRow(rows, []any{&partition, &offset, &id}, func() error {
		last[partition] = storedOffset{domain.Offset(offset), domain.MessageID(id)}
		return nil
	})
	return last, err
}

func (c offsets) save(ctx context.Context, tx pgx.Tx, last map[int]storedOffset) error {
	var partitions, streamOffsets, ids []int64
	for partition, one := range last {
		partitions = append(partitions, int64(partition))
		streamOffsets, ids = append(streamOffsets, int64(one.offset)), append(ids, int64(one.id))
	}
	_, err := tx.Exec(ctx, `-- projection.save
		update `+c.table+` c set stream_offset = n.stream_offset, message_id = n.message_id
		from unnest($3::integer[], $4::bigint[], $5::bigint[]) n (partition, stream_offset, message_id)
		where c.stream = $1 and c.point = $2 and c.partition = n.partition`, c.stream, c.point, partitions, streamOffsets, ids)
	if err != nil {
		return fmt.Errorf("save offsets %s: %w", c.table, err)
	}
	return nil
}
