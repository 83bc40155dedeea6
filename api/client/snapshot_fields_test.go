package client

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
)

// card decodes itself, so encoding/json does not report its unknown fields.
type card struct {
	Limit int `json:"limit,omitempty"`
}

func (c *card) UnmarshalJSON(data []byte) error {
	type plain card
	return json.Unmarshal(data, (*plain)(c))
}

func TestASnapshotOfAnotherTypeShowsInItsFields(t *testing.T) {
	t.Parallel()
	type item struct {
		Price float64 `json:"price"`
	}
	type account struct {
		Balance float64         `json:"balance"`
		Frozen  bool            `json:"frozen,omitempty"`
		Closed  time.Time       `json:"closed,omitzero"`
		Items   []item          `json:"items,omitempty"`
		Shops   map[string]item `json:"shops,omitempty"`
		Card    *card           `json:"card,omitempty"`
	}
	for state, reason := range map[string]string{
		`{"balance":1}`: "",
		`{"frozen":true, "balance":1.50e1, "closed":"2030-01-01T00:00:00.000+00:00"}`:                    "",
		`{"balance":0,"frozen":false,"closed":"0001-01-01T00:00:00Z","items":[],"shops":{},"card":null}`: "",
		`{"balance":1,"items":[{"price":1},{"price":0.0}],"shops":{"b":{"price":1},"a":{"price":2}}}`:    "",
		`{"balance":1,"card":{"limit":0}}`:          "",
		`{"cents":1}`:                               "it lacks state.balance",
		`null`:                                      "it lacks state.balance",
		`{"balance":1,"items":[{"price":1},{}]}`:    "it lacks state.items[].price",
		`{"balance":1,"shops":{"a":{"cost":1}}}`:    "it lacks state.shops.a.price",
		`{"balance":1,"blocked":true}`:              "state.blocked is unknown",
		`{"balance":1,"blocked":false}`:             "state.blocked is unknown",
		`{"balance":1,"items":[{"price":1,"n":2}]}`: "state.items[].n is unknown",
		`{"balance":1,"card":{"credit":5}}`:         "state.card.credit is unknown",
		`{"balance":"1"}`:                           "cannot unmarshal",
	} {
		err := checkSnapshotFields[account](api.Content{Payload: []byte(`{"version":1,"state":` + state + `}`)})
		if reason == "" {
			require.NoError(t, err, state)
		} else {
			require.ErrorContains(t, err, reason, state)
		}
	}
}
