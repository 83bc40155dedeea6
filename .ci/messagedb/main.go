// Messagedb compares a versioned stream with Message DB on one PostgreSQL server. The contenders take turns,
// so the ratios hold on a busy machine.
//
//	go run .ci/messagedb/main.go BROKER_URL DATABASE_URL MESSAGE_DB_URL [MESSAGES]
//
// Both stores must be empty. With MESSAGES, the stream then grows to that size, and loading is compared again.
package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/api"
	"leat/api/client"
)

const (
	keys, perKey = 10_000, 20
	turns        = 5
)

var (
	ctx     = context.Background()
	payload = `{"note":"` + strings.Repeat("x", 245) + `"}`
)

func main() {
	if len(os.Args) < 4 {
		log.Fatal("usage: messagedb BROKER_URL DATABASE_URL MESSAGE_DB_URL [MESSAGES]")
	}
	broker, leat, other := must(client.New(os.Args[1], client.Options{})), connect(os.Args[2]), connect(os.Args[3])
	must(broker.DeclareChannel(ctx, "account", api.ChannelSpec{Kind: "stream", Policy: api.PolicyPatch{Versioned: new(true)}}))
	fill(leat, 0, keys)
	must(other.Exec(ctx, `insert into messages (stream_name, type, position, data)
		select 'account-' || n % $1, 'Noted', n / $1, $3 from generate_series(0, $1::integer * $2 - 1) n`, keys, perKey, payload))
	must(other.Exec(ctx, "vacuum analyze"))
	compareLoads(leat, other, keys)

	var ours, theirs [keys]int64 // appended messages
	for _, writers := range []int{8, 64} {
		pick := func(writer int) int { return rand.N(keys/writers)*writers + writer }
		compare(fmt.Sprintf("appends, %d writers", writers), writers, func(writer int) {
			k := pick(writer)
			must(broker.Append(ctx, "account", strconv.Itoa(k), perKey+ours[k], api.Message{Payload: []byte(payload)}))
			ours[k]++
		}, func(writer int) {
			k := pick(writer)
			must(other.Exec(ctx, "select write_message(gen_random_uuid()::varchar, $1, 'Noted', $2, null, $3)",
				fmt.Sprint("account-", k), payload, perKey+theirs[k]-1))
			theirs[k]++
		})
	}
	if len(os.Args) > 4 {
		all := must(strconv.Atoi(os.Args[4])) / perKey
		fill(leat, keys, all)
		compareLoads(leat, other, all)
	}
}

func connect(url string) *pgxpool.Pool {
	config := must(pgxpool.ParseConfig(url))
	config.MaxConns, config.ConnConfig.RuntimeParams["search_path"] = 64, "message_store, public"
	return must(pgxpool.NewWithConfig(ctx, config))
}

// fill publishes the messages of a range of keys, interleaved.
func fill(leat *pgxpool.Pool, from, to int) {
	for range perKey {
		for low := from; low < to; low += 1000 {
			must(leat.Exec(ctx, `select leat.publish_batch('account', array_agg($2::text), array_agg(n::text))
				from generate_series($1::integer, $1 + 999) n`, low, payload))
		}
	}
	must(leat.Exec(ctx, "vacuum analyze"))
}

func compareLoads(leat, other *pgxpool.Pool, filled int) {
	load := func(db *pgxpool.Pool, sql, key string) {
		if n := must(db.Exec(ctx, sql, key, perKey)).RowsAffected(); n != perKey {
			log.Fatalf("key %s has %d messages", key, n)
		}
	}
	compare(fmt.Sprintf("loads, %d messages", filled*perKey), 1, func(int) {
		load(leat, "select * from leat.read_key('account', $1, 1, $2)", strconv.Itoa(rand.N(filled)))
	}, func(int) {
		load(other, "select * from get_stream_messages($1, 0, $2)", fmt.Sprint("account-", rand.N(keys)))
	})
}

// compare prints Leat's throughput as a multiple of Message DB's. The first turn warms up.
func compare(name string, workers int, ours, theirs func(worker int)) {
	var ratios []float64
	for range turns + 1 {
		ratios = append(ratios, throughput(workers, ours)/throughput(workers, theirs))
	}
	ratios = slices.Sorted(slices.Values(ratios[1:]))
	fmt.Fprintf(os.Stdout, "%s: %.2f (%.2f to %.2f)\n", name, ratios[turns/2], ratios[0], ratios[turns-1])
}

func throughput(workers int, do func(worker int)) float64 {
	var (
		all  sync.WaitGroup
		done atomic.Int64
	)
	began := time.Now()
	for worker := range workers {
		all.Go(func() {
			for time.Since(began) < time.Second {
				do(worker)
				done.Add(1)
			}
		})
	}
	all.Wait()
	return float64(done.Load()) / time.Since(began).Seconds()
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
