package system

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/migrations/dbtest"
)

// Release 1.7.0 recorded neither skipped dead letters, nor the places of corrections, nor the times of held messages.
func TestUpgradeContinuesAnOpenCircuit(t *testing.T) {
	t.Parallel()
	program := filepath.Join(releaseFolder(t, "1.7.0"), "leat")
	url := dbtest.URL(dbtest.NewEmpty(t))
	old := serveRelease(t, program, "--database-url", url)
	reject := func() api.Delivery {
		d := old.LeaseOne("orders")
		old.Sendf("POST /v1/queues/orders/nack", `{"receipts":[%q],"action":"deadLetter"}`, d.Receipt)
		return d
	}
	old.Sendf("PUT /v1/channels/orders", `{"mode":"fifo","policy":{"circuit":{"coolDown":"1h"}}}`)
	old.Sendf("PUT /v1/channels/shop", `{"kind":"exchange","type":"fanout"}`)
	old.Sendf("PUT /v1/links", `{"source":"shop","target":"orders"}`)
	old.Publishf("shop", `{"routingKey":"k","payload":"skipped"}`)
	reject()
	old.cli("circuit", "close", "orders", "k")
	old.Publishf("shop", `{"routingKey":"k","payload":"wrong"},{"routingKey":"k","payload":"pay"}`)
	old.Sendf("POST /v1/queues/orders/dead-letters/"+reject().MessageID.String()+"/correct", `{"payload":"create"}`)
	reject()
	for _, rest := range []string{`"late","ttl":"1ms"`, `"ship"`, `"tomorrow","delay":"24h"`} {
		old.Publishf("shop", `{"routingKey":"k","payload":%s}`, rest)
	}
	old.Stop(syscall.SIGTERM)

	broker := serveProcess(t, "--database-url", url)
	broker.Leat("verify")
	broker.SQL(`update leat.circuits set probe_at = now()`)
	for _, want := range []string{`"create"`, `"pay"`, `"late"`, `"ship"`} {
		d := broker.LeaseOne("orders")
		require.Equal(t, want, string(d.Payload))
		broker.Leat("ack", "orders", d.Receipt)
	}
	require.Equal(t, []string{"dead", "delayed"}, []string{
		strings.TrimSpace(broker.Leat("dead-letters", "list", "orders", "--field", "state")),
		strings.TrimSpace(broker.Leat("peek", "orders", "--state", "delayed", "--field", "state")),
	})
	broker.Leat("verify")
}
