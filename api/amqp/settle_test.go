package amqp

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUncommittedAcksKeepTheirLeases(t *testing.T) {
	t.Parallel()
	ch, from := newChannel(&connection{}, 1), &deliverySource{}
	ch.beginTransaction()
	require.NoError(t, ch.settle(ch.assignTag(unackedDelivery{source: from}, false), false, acked))
	require.Len(t, ch.unsettledBasicGets(from), 1)
}
