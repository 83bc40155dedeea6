package cli

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore"
)

func TestTraceSaysWhatAForwardMeans(t *testing.T) {
	t.Parallel()
	left := api.Event{Kind: string(eventstore.MessageRedriven)}
	for outcome, want := range map[string]string{
		"failed":   "failed, moved to audit, errors",
		"returned": "failed, moved to audit, errors, returned since",
		"retrying": "moved to audit, errors for a retry",
	} {
		f := &api.Forwarded{Outcome: outcome, Reason: "rejected", Error: "no\nway", To: []string{"audit", "errors"}}
		require.Equal(t, want, describeEvent(api.LineageMessage{Forwarded: f}, left))
		require.Equal(t, `rejected: "no\nway"`, reasonInTrace(api.LineageMessage{Forwarded: f}, left))
		require.Equal(t, want+`: rejected: "no\nway"`, flowState(api.FlowMessage{State: "redriven", Forwarded: f}))
	}
	delayed := api.FlowMessage{State: "redriven", Forwarded: &api.Forwarded{Outcome: "delayed", Reason: "expired"}}
	require.Equal(t, "moved to another channel after its delay", flowState(delayed))
}

func TestTraceSaysWhoReturnedAMessage(t *testing.T) {
	t.Parallel()
	r := &api.Returned{By: "ann", From: "errors", To: "mails"}
	left, arrived := api.Event{Kind: string(eventstore.MessageRedriven)}, api.Event{Kind: string(eventstore.MessageCopied)}
	require.Equal(t, "returned to mails", describeEvent(api.LineageMessage{Cause: "deadLetter", Returned: r}, left))
	require.Equal(t, "returned to mails by ann", flowState(api.FlowMessage{Via: "deadLetter", State: "redriven", Returned: r}))

	back := api.LineageMessage{Cause: "redrive", ParentMessageID: 7, Returned: r}
	require.Equal(t, "returned from errors, as a copy of 7", describeEvent(back, arrived))
	require.Equal(t, "redriven to another channel", describeEvent(back, left), "it may be redriven later")
	require.Equal(t, "returned from errors, as a copy of 7", flowSource(api.FlowMessage{Via: "redrive", ParentMessageID: 7, Returned: r}))

	r.Moved = true
	require.Equal(t, "moved to mails", describeEvent(api.LineageMessage{Cause: "deadLetter", Returned: r}, left))
	require.Equal(t, "moved from errors, as a copy of 7", describeEvent(back, arrived))
}
