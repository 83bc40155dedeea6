package client

import (
	"leat/api"
	"leat/api/internal/handled"
	"leat/eventstore/domain"
)

// inLog returns a client whose requests say that their IDs and offsets belong to a log.
func (c *Client) inLog(log domain.LogID) *Client {
	other := *c
	other.log = log
	return &other
}

// logsDiffer reports whether two logs are known to be different. An older broker has no log ID.
func logsDiffer(a, b domain.LogID) bool { return a != "" && b != "" && a != b }

// setLog gives the messages of a response or frame their log, which the broker says only once.
func setLog(reply any, log domain.LogID) {
	switch r := reply.(type) {
	case *api.PollResult:
		setLog(r.Deliveries, log)
	case []api.Delivery:
		for i := range r {
			r[i].Log = log
		}
	case *api.StreamPage:
		r.Log = log
	case *api.KeyPage:
		r.Log = log
	}
}

func identifyDelivery(d *api.Delivery) handled.Message {
	return handled.Message{Log: d.Log, ID: d.MessageID, Origin: d.OriginMessageID, Headers: d.Headers}
}

func identifyMessage(m *Message) handled.Message {
	return handled.Message{Log: m.Log, ID: m.MessageID, Origin: m.OriginMessageID, Headers: m.Headers}
}
