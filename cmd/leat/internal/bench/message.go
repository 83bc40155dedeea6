package bench

import (
	"fmt"
	"math/rand/v2"

	"leat/api"
)

const benchKeyCount = 10_000

// TypicalMessage returns a message with typical application metadata.
func TypicalMessage() api.Message {
	id := fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64())
	return api.Message{
		RoutingKey: fmt.Sprint("order.placed.", rand.IntN(benchKeyCount)),
		DedupID:    id,
		Headers:    fmt.Appendf(nil, `{"type":"OrderPlaced","traceparent":"00-%s-%s-00"}`, id, id[:16]),
	}
}
