package commands_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/commands"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// G2, G4: the log switches to its next partition early, again and again, while two brokers and SQL callers publish. No
// message is lost or overtakes another, and a reader that stays behind all open transactions misses no event.
func TestG2G4PartitionsEndUnderLoad_Long(t *testing.T) {
	t.Parallel()
	random := dbtest.Random(t)
	const (
		size = 1 << 16 // positions per partition
		keys = 4
	)
	pool := dbtest.NewYoung(t)
	dbtest.Partitions(t, pool, size)
	brokers := []broker{serve(t, pool, commands.Config{}), serve(t, pool, commands.Config{})}
	brokers[0].declare("f", spec.FIFO, commands.PolicyPatch{})

	var ended atomic.Int64
	wanted := int64(dbtest.Rounds(6, 60))
	going := func() bool { return ended.Load() < wanted }
	work, _ := errgroup.WithContext(ctx)
	for range 2 { // simulates two brokers that maintain the partitions concurrently
		work.Go(func() error {
			for going() {
				if _, err := pool.Exec(ctx, `select leat_core.make_partitions($1)`, size); err != nil {
					return err
				}
				var now bool
				if err := pool.QueryRow(ctx, `select leat_core.end_partition('50 ms')`).Scan(&now); err != nil {
					return err
				}
				if now {
					ended.Add(1)
				}
			}
			return nil
		})
	}
	published := make([]int, keys) // the number of messages of each key
	for key := range keys {
		name := fmt.Sprint("k", key)
		work.Go(func() error {
			for going() {
				next := strconv.Itoa(published[key])
				if key == 0 { // an SQL caller, whose transactions stay open for a moment, and sometimes roll back
					commit := random.IntN(3) > 0
					err := pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
						_, err := tx.Exec(ctx, `select leat.publish('f', $1::text, $2), pg_sleep(0.005)`, next, name)
						if err == nil && !commit {
							err = pgx.ErrTxClosed
						}
						return err
					})
					if !commit {
						continue
					}
					if err != nil {
						return err
					}
				} else {
					message := commands.Message{RoutingKey: name, Payload: []byte(next)}
					b := brokers[published[key]%2]
					if _, err := b.Publish(ctx, commands.PublishRequest{Channel: "f", Messages: []commands.Message{message}}); err != nil {
						return err
					}
				}
				published[key]++
			}
			return nil
		})
	}
	var read []int64
	follow := func() error {
		var settled, last int64
		if err := pool.QueryRow(ctx, `select leat_core.settled_position()`).Scan(&settled); err != nil {
			return err
		}
		if len(read) > 0 {
			last = read[len(read)-1]
		}
		rows, err := pool.Query(ctx, `select position from leat.events where position > $1 and position <= $2 order by position`, last, settled)
		if err != nil {
			return err
		}
		more, err := pgx.CollectRows(rows, pgx.RowTo[int64])
		read = append(read, more...)
		return err
	}
	work.Go(func() error {
		for going() {
			if err := follow(); err != nil {
				return err
			}
		}
		return nil
	})
	require.NoError(t, work.Wait())
	require.NoError(t, follow())

	rows, err := pool.Query(ctx, `select position from leat.events order by position`)
	require.NoError(t, err)
	all, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	require.NoError(t, err)
	require.True(t, slices.Equal(all, read), "the reader has %d of %d events", len(read), len(all))
	got := make([]int, keys)
	total := 0
	for _, n := range published {
		total += n
	}
	for total > 0 {
		deliveries := brokers[1].poll(commands.PollRequest{Queue: "f", Max: 1000, Wait: 10 * time.Second})
		require.NotEmpty(t, deliveries, "%d messages are missing", total)
		for _, d := range deliveries {
			key, err := strconv.Atoi(d.RoutingKey[1:])
			require.NoError(t, err)
			require.Equal(t, strconv.Itoa(got[key]), string(d.Payload), d.RoutingKey)
			got[key]++
		}
		brokers[1].ack("f", deliveries...)
		total -= len(deliveries)
	}
	require.Equal(t, published, got)
	brokers[0].verify()
}

// The log switches to its next partition early only if the current one is old, and the next one exists.
func TestPartitionEndsWhenOld(t *testing.T) {
	t.Parallel()
	pool := dbtest.New(t)
	dbtest.Partitions(t, pool, 1024)
	end := func(age string) string {
		return texts(t, pool, `select leat_core.end_partition($1::interval)::text`, age)[0]
	}
	last := func() string { return texts(t, pool, `select last_value::text from leat.position_seq`)[0] }
	require.Equal(t, "false", end("1 microsecond"), "it has no event")
	exec(t, pool, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test'), leat.publish('q', 'x')`)
	require.Equal(t, "false", end("1 hour"))
	for _, upto := range []string{"1024", "2048"} {
		require.Equal(t, "true", end("1 microsecond"))
		require.Equal(t, upto, last())
		require.Equal(t, "false", end("1 microsecond"), "the next one has no event")
		exec(t, pool, `select leat.publish('q', 'x')`)
	}
	require.Equal(t, "false", end("1 microsecond"), "there is no other one")
	require.Equal(t, "2049", last())
	require.Empty(t, texts(t, pool, `select v::text from leat_core.verify_views() v`))

	open, err := pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { require.NoError(t, open.Rollback(context.Background())) }()
	_, err = open.Exec(ctx, `select leat.publish('q', 'x')`)
	require.NoError(t, err)
	exec(t, pool, `select leat_core.make_partitions(1024)`)
	began := time.Now()
	require.Equal(t, "true", end("1 microsecond"), "an open publish is no obstacle")
	require.Less(t, time.Since(began), 5*time.Second)
	require.Equal(t, "2049", texts(t, pool, `select leat_core.settled_position()::text`)[0], "the open publish has a position behind this one")
}
