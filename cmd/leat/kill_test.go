package main

import (
	"net/url"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// G2: the broker and PostgreSQL are killed while a delivery is in flight. After the next
// start, all confirmed operations are there, and no others.
func TestG2KillEverything(t *testing.T) {
	t.Parallel()
	data := clitest.DataFolder(t)
	broker := clitest.ServeProgram(t, "--data", data)
	require.Len(t, regexp.MustCompile(`started PostgreSQL|PostgreSQL started`).FindAllString(broker.Log(), -1), 1)
	dbtest.HostileQueues(t, clitest.Value[api.Status](broker, "status").DatabaseURL)
	broker.Leat("channel", "declare", "orders", "--base-delay", "0s", "--max-delay", "0s")
	broker.Exits(exitOK, "{\"payload\":1}\n{\"payload\":2}\n{\"payload\":3}\n{\"payload\":4}\n", "publish", "orders", "--ndjson")
	taken := clitest.Value[api.PollResult](broker, "poll", "orders", "-n", "2", "--lease", "1h").Deliveries
	require.Len(t, taken, 2)
	dead, acked := taken[0], taken[1]
	broker.Leat("nack", "orders", dead.Receipt, "--action", "deadLetter", "--reason", "no such customer")
	broker.Leat("ack", "orders", acked.Receipt)

	socket := func() string { // the port may change, if another test has taken it meanwhile
		address, err := url.Parse(clitest.Value[api.Status](broker, "status").DatabaseURL)
		require.NoError(t, err)
		return address.Query().Get("host")
	}
	before := socket()
	taken = clitest.Value[api.PollResult](broker, "poll", "orders", "--lease", "2s").Deliveries
	require.Len(t, taken, 1)
	flying := taken[0]
	clitest.KillEverything(t, broker, data)
	broker = clitest.ServeProgram(t, "--data", data)
	require.Equal(t, before, socket(), "no socket folder is left over")
	require.NotContains(t, broker.Log(), "queue views are lost", "the views survive the crash")

	letters := clitest.Value[api.DeadLetterPage](broker, "dead-letters", "list", "orders").DeadLetters
	require.Len(t, letters, 1)
	require.Equal(t, dead.MessageID, letters[0].MessageID)
	require.Equal(t, "no such customer", letters[0].Detail)
	require.Equal(t, "acked", clitest.Value[api.StoredMessage](broker, "message", acked.MessageID.String()).State)
	attempts := map[domain.MessageID]int{}
	for range 2 {
		came := broker.Take("orders")
		attempts[came.MessageID] = came.Attempt
		broker.Leat("ack", "orders", came.Receipt)
	}
	require.Equal(t, map[domain.MessageID]int{flying.MessageID: 2, flying.MessageID + 1: 1}, attempts)
	broker.Exits(exitNothing, "", "poll", "orders")
	broker.Exits(exitRefused, "", "ack", "orders", flying.Receipt)
	broker.Leat("verify")
}
