package commands

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
)

const shortenCoolDownsSQL = `-- commands.shortenCoolDowns
select leat_core.shorten_cool_downs($1, 'sandbox')`

// ShortenCoolDowns lets time pass for all open circuits of a test's database. It returns the probe time of those whose
// cool-down has ended. Only the sandbox calls it, so it has no route and needs no Broker.
func ShortenCoolDowns(ctx context.Context, conn *pgx.Conn, by time.Duration) (ended time.Time, err error) {
	if err := conn.QueryRow(ctx, shortenCoolDownsSQL, by).Scan(&ended); err != nil {
		return ended, fmt.Errorf("shorten the cool-downs of circuits: %w", err)
	}
	return ended, nil
}
