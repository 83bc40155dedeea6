package client_test

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/api"
	"leat/api/client"
	"leat/api/client/inbox"
	"leat/api/client/projection"
	"leat/api/internal/exampletest"
)

// A projector does not return to a message that its point has parked. To complete the read model, consume the parking
// queue with the fixed code. An inbox provides the transaction, and applies each message once.
func Example_applyParkedMessage() {
	leat := exampletest.Client()
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, exampletest.Broker().DatabaseURL)
	check(err)
	defer pool.Close()
	parkDonation(ctx, leat, pool)
	printDonations(ctx, pool)

	type Donation struct{ Total json.Number } // the fix: it accepts "8" as well as 8
	applied, err := inbox.New("donations-parked", "")
	check(err)
	check(applied.Create(ctx, pool))
	apply := func(ctx context.Context, parked api.Delivery, donation Donation) error {
		_, err := applied.OnceDelivery(ctx, pool, parked, "", func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, addDonationSQL, parked.RoutingKey, donation.Total)
			return err
		})
		if err != nil {
			return err
		}
		return client.ErrStop // acks and stops; a real consumer returns nil
	}
	check(leat.Consume(ctx, "donations-parked", client.ConsumeConfig{}, client.Typed(apply)))
	printDonations(ctx, pool)
	// Output:
	// ann has given 42
	// ann has given 50
}

const addDonationSQL = `insert into donations values ($1, $2)`

// parkDonation runs a projector on two donations. It cannot decode the first, whose total is a string.
func parkDonation(ctx context.Context, leat *client.Client, pool *pgxpool.Pool) {
	_, err := pool.Exec(ctx, `create table donations (donor text, total int)`)
	check(err)
	_, err = leat.DeclareChannel(ctx, "donations", api.ChannelSpec{Kind: "stream"})
	check(err)
	_, err = leat.DeclareChannel(ctx, "donations-parked", api.ChannelSpec{})
	check(err)
	_, err = leat.DeclarePoint(ctx, "donations", "totals", api.PointSpec{})
	check(err)
	_, err = leat.AlterPoint(ctx, "donations", "totals", api.PointPatch{MaxAttempts: new(1), ParkIn: new("donations-parked")})
	check(err)
	for _, total := range []any{"8", 42} {
		_, err = leat.PublishValue(ctx, "donations", "ann", map[string]any{"total": total})
		check(err)
	}

	type Donation struct{ Total int }
	add := func(ctx context.Context, tx pgx.Tx, m client.Message, donation Donation) error {
		if _, err := tx.Exec(ctx, addDonationSQL, m.RoutingKey, donation.Total); err != nil {
			return err
		}
		return client.ErrStop
	}
	check(projection.Run(ctx, leat, pool, projection.Config{Stream: "donations", Point: "totals"}, projection.Typed(add)))
}

func printDonations(ctx context.Context, pool *pgxpool.Pool) {
	var total int
	check(pool.QueryRow(ctx, `select sum(total) from donations where donor = 'ann'`).Scan(&total))
	fmt.Println("ann has given", total)
}
