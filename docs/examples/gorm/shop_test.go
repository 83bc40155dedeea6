package main

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"leat/api/client/leattest"
)

var (
	order   = orderPlaced{Type: "OrderPlaced.v2", Order: "ann-1", Cents: 500}
	receipt = map[string]any{"order": "ann-1", "invoice": 1}
)

// setup returns the shop on a broker and a database of its own, and a switch that makes its payment service busy.
func setup(t *testing.T) (s *shop, broker *leattest.Broker, busy *atomic.Bool) {
	t.Helper()
	broker, busy = leattest.New(t, "leat.yml"), new(atomic.Bool)
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if busy.Load() {
			w.WriteHeader(http.StatusTooManyRequests)
		}
	}))
	t.Cleanup(service.Close)
	s, err := open(broker.Client, broker.ApplicationURL(), service.URL)
	require.NoError(t, err)
	require.NoError(t, s.migrate(t.Context()))
	return s, broker, busy
}

func TestOrdersOfBothVersionsCountAgainstTheLimit(t *testing.T) {
	t.Parallel()
	s, broker, _ := setup(t)
	broker.Go(s.project)
	broker.Publish("orders", "ann", map[string]any{"type": "OrderPlaced.v1", "order": "ann-1", "euros": 900})
	place := func(body string) *httptest.ResponseRecorder {
		response := httptest.NewRecorder()
		s.routes().ServeHTTP(response, httptest.NewRequest(http.MethodPost, "/customers/ann/orders", strings.NewReader(body)))
		return response
	}

	placed := place(`{"cents": 10000}`)
	require.Equal(t, http.StatusCreated, placed.Code)
	require.JSONEq(t, `{"name": "ann", "orders": 2, "cents": 100000}`, placed.Body.String())
	require.Equal(t, http.StatusConflict, place(`{"cents": 1}`).Code)
}

func TestBillingWaitsForThePaymentService(t *testing.T) {
	t.Parallel()
	s, broker, busy := setup(t)
	broker.Publish("orders", "ann", order)
	busy.Store(true)
	broker.Drain("billing", s.bill)
	broker.AssertPublished("receipts")

	busy.Store(false)
	broker.SkipDelays()
	broker.Drain("billing", s.bill)
	broker.AssertPublished("receipts", receipt)
}

func TestRedeliveryMakesNoSecondInvoice(t *testing.T) {
	t.Parallel()
	s, broker, _ := setup(t)
	delivery := leattest.Delivery(t, order)
	require.NoError(t, s.bill(t.Context(), delivery))
	require.NoError(t, s.bill(t.Context(), delivery))
	broker.AssertPublished("receipts", receipt)
}
