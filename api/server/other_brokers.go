package server

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
	"leat/eventstore/supervise"
)

const heartbeatPollInterval = 250 * time.Millisecond

// heartbeatsSQL names few columns, because it also runs before an upgrade. Given the digest of a configuration file, it leaves out
// the brokers that have that file, or none.
const heartbeatsSQL = `-- server.heartbeats
select array(
    select b::text from leat.brokers b
    where b.until > clock_timestamp() and ($1::text is not null and to_jsonb(b) ->> 'config_file' in ($1, '')) is not true)`

// isServed reports whether a broker serves the database. A killed broker leaves its heartbeat behind, and a fresh backup has those
// of its original's brokers. So it waits until one is renewed, or all have expired. If the heartbeats may have been lost, it also
// gives their brokers the time to reconnect. With a file's digest, only brokers count that may have another file.
func isServed(ctx context.Context, pool *pgxpool.Pool, lost bool, file *string) (bool, error) {
	var initial []string
	deadline := time.Now().Add(eventstore.BrokerLife)
	for first := true; ; first = false {
		var heartbeats []string
		if err := pool.QueryRow(ctx, heartbeatsSQL, file).Scan(&heartbeats); err != nil {
			return false, fmt.Errorf("look for other brokers: %w", err)
		}
		if first {
			initial = heartbeats
		}
		if slices.ContainsFunc(heartbeats, func(h string) bool { return !slices.Contains(initial, h) }) {
			return true, nil
		}
		if len(heartbeats) == 0 && !lost || time.Now().After(deadline) {
			return false, nil
		}
		if !supervise.Sleep(ctx, heartbeatPollInterval) {
			return false, ctx.Err()
		}
	}
}
