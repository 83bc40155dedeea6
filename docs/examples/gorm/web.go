package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"time"

	"gorm.io/gorm"
	"leat/api"
	"leat/api/client"
)

const creditLimit = 100_000

var errOverLimit = errors.New("over the credit limit")

func (s *shop) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /customers/{name}/orders", s.placeOrder)
	mux.HandleFunc("GET /customers/{name}", func(w http.ResponseWriter, r *http.Request) { s.showCustomer(w, r, http.StatusOK) })
	return mux
}

func (s *shop) serve(ctx context.Context, address string) error {
	server := &http.Server{Addr: address, Handler: s.routes(), ReadHeaderTimeout: 10 * time.Second}
	failed := make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
		return server.Shutdown(context.WithoutCancel(ctx))
	}
}

func decide(history api.KeyPage, name string, cents int) ([]api.Message, error) {
	credit := creditLimit
	for _, m := range history.Messages {
		event, err := decode(m.Content)
		if err != nil {
			return nil, err
		}
		credit -= event.Cents
	}
	if cents > credit {
		return nil, errOverLimit
	}
	m, err := client.Encode(orderPlaced{Type: "OrderPlaced.v2", Order: fmt.Sprint(name, "-", history.Version+1), Cents: cents}, "")
	return []api.Message{m}, err
}

func (s *shop) placeOrder(w http.ResponseWriter, r *http.Request) {
	var body struct{ Cents int }
	if err := json.NewDecoder(r.Body).Decode(&body); err != nil || body.Cents <= 0 {
		http.Error(w, "cents must be a positive integer", http.StatusBadRequest)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
	defer cancel()
	name := r.PathValue("name")
	stored, err := s.leat.Update(ctx, "orders", name, func(h api.KeyPage) ([]api.Message, error) { return decide(h, name, body.Cents) })
	if err != nil {
		failOrder(w, err)
		return
	}
	waiting, stopWaiting := context.WithTimeout(r.Context(), 25*time.Second)
	defer stopWaiting()
	if _, err := s.leat.WaitForPoint(waiting, "orders", "customers", *stored.Messages[0].Offset, 20*time.Second); err != nil {
		w.WriteHeader(http.StatusAccepted) // the order is placed, but the read model may not have it yet
		return
	}
	s.showCustomer(w, r, http.StatusCreated)
}

func (s *shop) showCustomer(w http.ResponseWriter, r *http.Request, status int) {
	found, err := gorm.G[customer](s.db).Where("name = ?", r.PathValue("name")).Take(r.Context())
	if err != nil {
		fail(w, err)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(found) // the caller may be gone
}

func failOrder(w http.ResponseWriter, err error) {
	if errors.Is(err, errOverLimit) {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	log.Print(err)
	detail := "the order was not placed"
	if errors.As(err, new(*client.UnansweredError)) {
		detail = "the order may have been placed"
	}
	http.Error(w, detail, http.StatusServiceUnavailable)
}

func fail(w http.ResponseWriter, err error) {
	switch {
	case errors.Is(err, gorm.ErrRecordNotFound):
		http.Error(w, "no such customer", http.StatusNotFound)
	default:
		log.Print(err)
		http.Error(w, "internal error", http.StatusInternalServerError)
	}
}
