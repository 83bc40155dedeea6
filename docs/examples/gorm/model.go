package main

import (
	"fmt"

	"leat/api"
	"leat/api/client"
)

type invoice struct {
	ID      int
	OrderID string
	Cents   int
}

// customer is the read model. Only the projector writes it.
type customer struct {
	Name   string `json:"name" gorm:"primaryKey"`
	Orders int    `json:"orders"`
	Cents  int    `json:"cents"`
}

type orderPlaced struct {
	Type  string `json:"type"`
	Order string `json:"order"`
	Cents int    `json:"cents"`
	Euros int    `json:"euros,omitempty"`
}

// decode also reads version 1, which had whole euros, because the stream keeps its old events.
func decode(content api.Content) (event orderPlaced, err error) {
	if err := client.Decode(content, &event); err != nil {
		return event, err
	}
	if event.Type == "OrderPlaced.v1" {
		event = orderPlaced{Type: "OrderPlaced.v2", Order: event.Order, Cents: event.Euros * 100}
	}
	if event.Type != "OrderPlaced.v2" || event.Order == "" || event.Cents <= 0 {
		return event, fmt.Errorf("invalid order: %+v", event)
	}
	return event, nil
}
