package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// Reconciliation follows causes through a channel that the user may not read, but reveals neither its name nor the
// state of its messages.
func TestReconcileThroughAForeignChannel(t *testing.T) {
	t.Parallel()
	admin := setupUsers(t)
	clerk := admin.user("clerk", "application", may("orders", "read"), may("invoices", "read"))
	for _, name := range []string{"orders", "secret", "invoices"} {
		admin.declare(name, `{}`)
	}
	for _, invoices := range []int{1, 0, 2} {
		step := admin.publish("secret", fmt.Sprintf(`{"payload":1,"causedBy":[%d]}`, admin.publish("orders", `{"payload":1}`)))
		for range invoices {
			admin.publish("invoices", fmt.Sprintf(`{"payload":1,"causedBy":[%d]}`, step))
		}
	}
	admin.must(200, "POST", "/v1/queues/orders/ack", `{"receipts":`+receipts(admin.poll("orders", 3)...)+`}`)

	const request = `{"source":"orders","target":"invoices"}`
	all := read[api.Reconciliation](admin.must(200, "POST", "/v1/reconcile", request))
	require.Equal(t, []api.ReconciledApart{{Reason: "underWay", Channel: "secret", Messages: 1}}, all.Apart)
	require.EqualValues(t, 1, all.UnderWay)
	response := clerk.must(200, "POST", "/v1/reconcile", request)
	require.NotContains(t, string(response.body), "secret")
	own := read[api.Reconciliation](response)
	require.Equal(t, []int64{3, 1, 0, 1}, []int64{own.Messages, own.Matched, own.UnderWay, own.Undecided})
	require.Empty(t, own.Missing)
	require.Len(t, own.Repeated, 1)
	require.Equal(t, all.Repeated, own.Repeated)

	for _, name := range []string{"secret", "nowhere"} { // the refusal does not tell whether a channel exists
		clerk.must(403, "POST", "/v1/reconcile", `{"source":"`+name+`","target":"invoices"}`)
		clerk.must(403, "POST", "/v1/reconcile", `{"source":"orders","target":"`+name+`"}`)
		clerk.must(403, "POST", "/v1/reconcile", `{"source":"orders","target":"invoices","via":["`+name+`"]}`)
	}
	admin.must(422, "POST", "/v1/reconcile", `{"source":"orders","target":"invoices","via":["secret"],"direct":true}`)
}
