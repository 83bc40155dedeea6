package client

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"leat/api"
)

func TestNackKeepsTheTextAroundAnInnerOne(t *testing.T) {
	t.Parallel()
	inner := WithClass("net", RetryAfter(time.Hour, errors.New("timeout")))
	for reason, err := range map[string]error{
		"timeout":             inner,
		"read order: timeout": fmt.Errorf("read order: %w", inner),
		"no stock\ntimeout":   errors.Join(errors.New("no stock"), inner),
	} {
		for decision, want := range map[error]api.NackFrame{
			DeadLetter(err):              {Action: "deadLetter", ErrorClass: "net"},
			Discard(err):                 {Action: "discard", ErrorClass: "net"},
			RetryAfter(time.Second, err): {Action: "retry", ErrorClass: "net", Delay: new(api.Duration(time.Second))},
			WithClass("shop", err):       {Action: "retry", ErrorClass: "shop", Delay: new(api.Duration(time.Hour))},
		} {
			got := nackOf(decision)
			assert.Equal(t, reason, got.Reason)
			assert.Equal(t, want, api.NackFrame{Action: got.Action, ErrorClass: got.ErrorClass, Delay: got.Delay}, reason)
		}
	}
}
