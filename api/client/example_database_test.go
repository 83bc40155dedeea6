package client_test

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/api"
	"leat/api/client"
	"leat/api/client/pgtx"
	"leat/api/client/projection"
	"leat/api/internal/exampletest"
)

// A message commits or rolls back with the application's rows, if these are in the broker's database.
func Example_publishInTransaction() {
	type Signup struct{ Name string }
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "signups", api.ChannelSpec{})
	check(err)
	pool, err := pgxpool.New(ctx, exampletest.Broker().DatabaseURL)
	check(err)
	defer pool.Close()
	_, err = pool.Exec(ctx, `create table customers (name text primary key)`)
	check(err)

	message, err := client.NewMessage("ann", Signup{Name: "Ann"})
	check(err)
	for range 2 { // the second insert violates the primary key
		err := pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			if _, err := pgtx.Publish(ctx, leat, tx, "signups", message); err != nil {
				return err
			}
			_, err := tx.Exec(ctx, `insert into customers values ('Ann')`)
			return err
		})
		fmt.Println("committed:", err == nil)
	}

	queue, err := leat.Channel(ctx, "signups")
	check(err)
	fmt.Println(queue.Counts.Ready, "message")
	// Output:
	// committed: true
	// committed: false
	// 1 message
}

// A projector commits its offset together with its changes, so each message takes effect exactly once.
func Example_projector() {
	type Sale struct{ Total int }
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "sales", api.ChannelSpec{Kind: "stream"})
	check(err)
	pool, err := pgxpool.New(ctx, exampletest.Broker().DatabaseURL)
	check(err)
	defer pool.Close()
	_, err = pool.Exec(ctx, `create table revenue (customer text primary key, total int)`)
	check(err)

	add := func(ctx context.Context, tx pgx.Tx, m client.Message, sale Sale) error {
		_, err := tx.Exec(ctx, `insert into revenue values ($1, $2)
			on conflict (customer) do update set total = revenue.total + excluded.total`, m.RoutingKey, sale.Total)
		if err != nil {
			return err
		}
		return client.ErrStop // commits and stops; a real projector returns nil
	}
	for _, total := range []int{30, 12} { // the second run resumes after the first sale
		_, err := leat.PublishValue(ctx, "sales", "ann", Sale{Total: total})
		check(err)
		check(projection.Run(ctx, leat, pool, projection.Config{Stream: "sales", Point: "revenue"}, projection.Typed(add)))
	}

	var total int
	check(pool.QueryRow(ctx, `select total from revenue where customer = 'ann'`).Scan(&total))
	fmt.Println(total)
	// Output: 42
}
