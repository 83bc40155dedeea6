package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

func TestRatesFollowChangesAndRefusals(t *testing.T) {
	t.Parallel()
	b := setup(t)
	patch := commands.PolicyPatch{PublishRate: new(0.001), DeliveryRate: new(0.001)}
	patch.Limit.Messages = new(int64(100))
	b.declare("q", spec.Standard, patch)
	require.Equal(t, domain.BatchTooLarge, b.tryPublish("q", "shop", 1000))
	require.Empty(t, b.tryPublish("q", "shop", 50), "the refused batch was not charged")
	require.Equal(t, domain.RateExceeded, b.tryPublish("q", "shop", 1))
	b.receive("q", 1)

	b.alter(commands.PolicyPatch{PublishRate: new(1000.0), DeliveryRate: new(1000.0)})
	require.Eventually(t, func() bool { return b.tryPublish("q", "shop", 1) == "" }, timeout, 10*time.Millisecond)
	b.receive("q", 50)
}
