package httpapi_test

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// A row can wait in an outbox for longer than the log keeps its cause.
func TestCauseThatHasLeftTheLog(t *testing.T) {
	t.Parallel()
	admin := setupOn(t, dbtest.New(t), slog.New(slog.DiscardHandler))
	admin.as = bearer(read[api.User](admin.must(201, "POST", "/v1/users", `{"name":"ann","role":"admin","token":true}`)).Token)
	for _, name := range []string{"orders", "secret", "invoices"} {
		admin.declare(name, `{}`)
	}
	shop := admin.user("shop", "application", may("invoices", "publish"), may("orders", "read"))
	order, kept := admin.publish("orders", `{"payload":1}`), admin.publish("secret", `{"payload":1}`)
	admin.must(200, "POST", "/v1/queues/orders/ack", `{"receipts":`+receipts(admin.poll("orders", 1)...)+`}`)
	admin.change(`select leat_core.skip_positions(max(high)) from leat.partitions`)
	const invoice = `{"payload":1,"dedupId":"invoice","causedBy":[%d]}`
	first := shop.publishLate("invoices", invoice, order)
	require.Eventually(t, func() bool {
		dropped, err := (&eventstore.Retention{Store: eventstore.New(admin.pool), Age: 1}).Drop(t.Context())
		return err == nil && dropped > 0
	}, timeout, 100*time.Millisecond)
	require.Equal(t, "0", admin.sql(fmt.Sprint(`select count(*) from leat.events where position = `, order)))

	first.Duplicate = true
	require.Equal(t, first, shop.publishLate("invoices", invoice, order), "the dedup ID holds for the cause")

	lost := first.MessageID + 1000
	admin.change(fmt.Sprintf(`select leat_core.skip_positions(%d); select leat_core.append('log.restored', null, 'leat', '{}', '{"lastPosition": %d}')`, lost+10, lost-1))
	recent, foreign := admin.publish("orders", `{"payload":1}`), admin.publish("secret", `{"payload":1}`)
	publish := func(status int, causes ...domain.MessageID) {
		t.Helper()
		shop.must(status, "POST", "/v1/channels/invoices/messages", `{"messages":[{"payload":1,"causedBy":[`+api.FormatCauses(causes)+`]}]}`)
	}
	publish(201, order, lost, recent)
	publish(403, order, kept)
	publish(403, order, foreign)
	publish(403, lost, first.MessageID)
	publish(403, order, lost-1)
}
