package main

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"gorm.io/gorm"
	"leat/api"
	"leat/api/client"
	"leat/api/client/pgtx"
	"leat/api/client/projection"
)

var payments = &http.Client{Timeout: 5 * time.Second}

func (s *shop) work(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return s.leat.Consume(ctx, "billing", client.ConsumeConfig{Concurrency: 8}, s.bill) })
	group.Go(func() error { return s.project(ctx) })
	return group.Wait()
}

// book publishes once, even if a retry or a recovery comes days later, because the dedup ID holds for the same cause.
func (s *shop) book(ctx context.Context, order orderPlaced) error {
	booking, err := client.Encode(map[string]any{"order": order.Order}, "")
	if err != nil {
		return err
	}
	booking.DedupID = "booking-" + order.Order
	_, err = s.leat.Publish(ctx, "bookings", booking)
	return err
}

// charge is outside any transaction, so the service gets a key by which it recognizes a repetition.
func (s *shop) charge(ctx context.Context, order orderPlaced) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, s.paymentsURL, strings.NewReader(fmt.Sprintf(`{"cents":%d}`, order.Cents)))
	if err != nil {
		return err
	}
	request.Header = http.Header{"Content-Type": {"application/json"}, "Idempotency-Key": {order.Order}}
	response, err := payments.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusTooManyRequests {
		return client.Snooze(time.Second)
	} else if response.StatusCode >= 300 { // an outage fails the attempt, so the queue backs off, and raises an alert
		return fmt.Errorf("the payment service responded with %s", response.Status)
	}
	return nil
}

func (s *shop) bill(ctx context.Context, d api.Delivery) error {
	order, err := decode(d.Content)
	if err != nil {
		return client.DeadLetter(err)
	}
	if err := s.book(ctx, order); err != nil {
		return err
	}
	if err := s.charge(ctx, order); err != nil {
		return err
	}
	// The invoice, the receipt and the inbox's record of the message commit together.
	_, err = s.inbox.OnceDelivery(ctx, d, "", func(tx *gorm.DB) error {
		row := invoice{OrderID: order.Order, Cents: order.Cents}
		if err := tx.Create(&row).Error; err != nil {
			return err
		}
		receipt, err := client.Encode(map[string]any{"order": order.Order, "invoice": row.ID}, "")
		if err == nil {
			_, err = pgtx.PublishIn(ctx, s.leat, tx.Statement.ConnPool, "receipts", receipt)
		}
		return err
	})
	return err
}

func (s *shop) project(ctx context.Context) error {
	config := projection.Config{Stream: "orders", Point: "customers", Table: "messaging.leat_offsets"}
	return projection.RunSQL(ctx, s.leat, s.orm, config, addOrder)
}

func addOrder(_ context.Context, tx *gorm.DB, m client.Message) error {
	order, err := decode(m.Content)
	if err != nil {
		return err
	}
	var row customer
	if err := tx.FirstOrInit(&row, map[string]any{"name": m.RoutingKey}).Error; err != nil {
		return err
	}
	row.Orders++
	row.Cents += order.Cents
	return tx.Save(&row).Error
}
