//go:build unix

package amqp_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api/amqp/internal/codec"
	"leat/migrations/dbtest"
)

// A burst shares one transaction, although an idle connection reads into a small buffer. A message that is still
// incomplete does not hold up those before it.
func TestBurstSharesATransaction(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.BorrowURL(t)
	b := serve(t, database)
	ch := b.channel(t)
	declare(t, ch, "q", nil)
	data := session(t, 0)
	for range 40 {
		data = codec.AppendContent(must(codec.AppendMethod(data, 1, &codec.BasicPublish{RoutingKey: "q"})), 1, []byte{0, 0}, make([]byte, 100), 8192)
	}
	raw(t, b, data[:len(data)-1])
	deliveries := consume(t, ch, "q")
	for range 40 {
		next(t, deliveries)
	}
	var messages, transactions int
	require.NoError(t, pool.QueryRow(t.Context(), `
		select count(*), count(distinct xmin::text) from leat.events where kind = 'message.published'`).Scan(&messages, &transactions))
	require.Equal(t, [2]int{40, 1}, [2]int{messages, transactions})
}
