package budget_test

import (
	"bytes"
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api/internal/budget"
	"leat/eventstore/priority"
)

func TestLargeAccountsLeaveRoomForSmallerOnes(t *testing.T) {
	t.Parallel()
	pool := budget.New(64 << 20)
	fill := func(size int64) (n int) {
		for new(pool.Account()).Take(size) == nil {
			n++
		}
		return n
	}
	require.Equal(t, 6, fill(8<<20))
	require.ErrorIs(t, new(pool.Account()).TakeBulk(1<<20), budget.ErrExhausted)
	require.Equal(t, 16, fill(1<<20))
	require.Equal(t, 64, fill(budget.Small))
}

func TestAcceptedWorkHasAReserve(t *testing.T) {
	t.Parallel()
	pool := budget.New(64 << 20)
	fill := func(class priority.Class, size int64) (bytes int64) {
		for new(pool.AccountFor(class)).Take(size) == nil {
			bytes += size
		}
		return bytes
	}
	require.EqualValues(t, 80<<20, fill(priority.Ordinary, budget.Small))
	require.EqualValues(t, 4<<20, fill(priority.QuietPublish, budget.Small))
	require.Zero(t, fill(priority.CarriesAcks, budget.Small+1))
	require.EqualValues(t, 8<<20, fill(priority.CarriesAcks, budget.Small))
	require.EqualValues(t, 8<<20, fill(priority.Settlement, 1<<20))
}

// However full the pool is, a charge whose turn has come gets its room, and takes none from acks.
func TestWaitingBodiesLeaveRoomForTheTurn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		pool := budget.New(64 << 20)
		accounts := make([]budget.Account, 64)
		for i := range accounts {
			accounts[i] = pool.Account()
			require.NoError(t, accounts[i].Take(1<<20))
		}
		served := make(chan *budget.Account, len(accounts))
		for i := range accounts {
			go func() {
				if budget.TakeInTurn(t.Context(), &accounts[i], 4<<20) == nil {
					served <- &accounts[i]
				}
			}()
		}
		synctest.Wait()
		require.Len(t, served, 8)
		require.EqualValues(t, 96<<20, pool.Used())

		small, ack := pool.Account(), pool.AccountFor(priority.Settlement)
		require.NoError(t, budget.TakeInTurn(t.Context(), &small, budget.Message), "a small append passes the line")
		require.NoError(t, ack.Take(4<<20))
		small.Close()
		ack.Close()
		for range accounts {
			(<-served).Close()
		}
		require.Zero(t, pool.Used())
	})
}

func TestLargeChargesTakeTurns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		pool := budget.New(64 << 20)
		first, second := pool.Account(), pool.Account()
		require.NoError(t, budget.TakeInTurn(t.Context(), &first, 50<<20))
		taken := make(chan error, 1)
		go func() { taken <- budget.TakeInTurn(t.Context(), &second, 50<<20) }()
		synctest.Wait()
		require.Empty(t, taken, "Take would have refused it")
		require.NoError(t, new(pool.Account()).Take(1<<20), "others do not wait")

		impatient, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, budget.TakeInTurn(impatient, new(pool.Account()), 1<<20), context.DeadlineExceeded)
		first.Close()
		require.NoError(t, <-taken)
	})
}

func TestPublishesAreCountedApartFromTheirBytes(t *testing.T) {
	t.Parallel()
	pool := budget.New(0)
	for range 6144 {
		require.NoError(t, new(pool.Account()).CountPublishTo(""))
	}
	for range 2 {
		refused := pool.Account()
		require.ErrorIs(t, refused.CountPublishTo(""), budget.ErrExhausted)
		refused.Close()
	}
	require.Zero(t, pool.Used())
}

func TestAnyRequestFitsAQuietPool(t *testing.T) {
	t.Parallel()
	pool, body := budget.New(1<<20), bytes.Repeat([]byte("abc"), 1<<20)
	first, second := pool.Account(), pool.Account()
	for _, size := range []int64{-1, int64(len(body))} {
		got, err := first.ReadAll(bytes.NewReader(body), size)
		require.NoError(t, err)
		require.Equal(t, body, got)
		_, err = second.ReadAll(bytes.NewReader(body), size)
		require.ErrorIs(t, err, budget.ErrExhausted)
		first.Release(100)
		first.Close()
		second.Close()
		require.Zero(t, pool.Used())
	}
}

func BenchmarkCharge(b *testing.B) {
	account := budget.New(0).Account()
	for b.Loop() {
		if err := account.Take(1000); err != nil {
			b.Fatal(err)
		}
		account.Close()
	}
}
