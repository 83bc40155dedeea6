package eventstore_test

import (
	"context"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/pgsession"
	"leat/migrations/dbtest"
	"leat/projections"
)

func TestMain(m *testing.M) {
	// Importing the higher packages for their SQL would compile them a second time, against this package and its test hooks.
	os.Exit(dbtest.Main(m, eventstore.SQL, projections.SQL, os.DirFS("../commands"), os.DirFS("../replication")))
}

// follower reads the log repeatedly, up to the settled position (up to which no append is still open).
type follower struct {
	pool *pgxpool.Pool
	from domain.Position
	seen map[int64]int
}

func (f *follower) step(ctx context.Context, t *testing.T) {
	t.Helper()
	settled, err := eventstore.New(f.pool).SettledPosition(ctx)
	require.NoError(t, err)
	rows, err := f.pool.Query(ctx, `select position from leat.events where position > $1 and position <= $2`, f.from, settled)
	require.NoError(t, err)
	positions, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	require.NoError(t, err)
	for _, position := range positions {
		f.seen[position]++
	}
	f.from = max(f.from, settled)
}

// write appends messages in slow transactions, some of which roll back.
func write(ctx context.Context, t *testing.T, random *rand.Rand, pool *pgxpool.Pool) {
	t.Helper()
	for range 12 {
		tx, err := pool.Begin(ctx)
		if !assert.NoError(t, err) {
			return
		}
		for range 1 + random.IntN(4) {
			_, err = tx.Exec(ctx, `select leat_core.append('channel.altered', 1, 'test'), pg_sleep($1)`, random.Float64()/50)
			assert.NoError(t, err)
		}
		if random.IntN(4) == 0 {
			err = tx.Rollback(ctx)
		} else {
			err = tx.Commit(ctx)
		}
		assert.NoError(t, err)
	}
}

// Positions may commit out of order, but a reader that stops at the settled position
// misses no event. Open transactions that append nothing do not delay the settled position.
func TestSettledPosition(t *testing.T) {
	t.Parallel()
	random := dbtest.Random(t)
	ctx := context.Background()
	pool := dbtest.New(t)
	config := pool.Config()
	config.MaxConns = 45
	wide, err := pgxpool.NewWithConfig(ctx, config)
	require.NoError(t, err)
	defer wide.Close()

	for _, database := range []*pgxpool.Pool{pool, dbtest.New(t)} {
		unrelated, err := database.Begin(ctx)
		require.NoError(t, err)
		defer func() { require.NoError(t, unrelated.Rollback(ctx)) }()
		_, err = unrelated.Exec(ctx, `create table unrelated (id int); insert into unrelated values (1)`)
		require.NoError(t, err)
	}

	var writers sync.WaitGroup
	for range 40 {
		writers.Go(func() { write(ctx, t, random, wide) })
	}
	done := make(chan struct{})
	go func() {
		writers.Wait()
		close(done)
	}()
	reader := &follower{pool: pool, seen: map[int64]int{}}
	for writing := true; writing; {
		select {
		case <-done:
			writing = false
		case <-time.After(time.Millisecond):
		}
		reader.step(ctx, t)
	}

	rows, err := pool.Query(ctx, `select position from leat.events`)
	require.NoError(t, err)
	committed, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	require.NoError(t, err)
	require.NotEmpty(t, committed)
	require.Len(t, reader.seen, len(committed))
	for _, position := range committed {
		require.Equal(t, 1, reader.seen[position], "position %d", position)
	}
}

func TestFenceRefusesOnlyEarlierBrokers(t *testing.T) {
	t.Parallel()
	ctx, pool := t.Context(), dbtest.Borrow(t)
	numbered := func(n int) string { return "leat/" + strconv.Itoa(pgsession.SessionNumber+n) }
	write := func(name, statement string) error {
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, "select set_config('application_name', $1, true)", name)
			require.NoError(t, err)
			_, err = tx.Exec(ctx, statement+"\nselect leat_core.fence()")
			return err
		})
	}
	for name, earlier := range map[string]bool{
		"leat": true, "leat/3": true, "leat/9": true, numbered(-1): true,
		numbered(0): false, numbered(1): false, "leat/100": false, "leat/99999999999": false,
		"leat/eu": false, "leat/3a": false, "leat3": false, "leat-3": false, "shop": false,
	} {
		require.NoError(t, write(name, "-- an application"), name)
		config, err := pgsession.Parse("postgres://localhost/db?application_name=" + name)
		require.NoError(t, err)
		chosen := config.Pool.ConnConfig.RuntimeParams["application_name"]
		if err := write(name, "-- commands.publish"); earlier {
			require.ErrorContains(t, err, "A newer leat", name)
			require.Equal(t, numbered(0), chosen, "today's broker must not lock itself out")
		} else {
			require.NoError(t, err, name)
			require.Equal(t, name, chosen)
		}
	}
}
