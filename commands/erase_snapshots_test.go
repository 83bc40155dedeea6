package commands_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/spec"
	"leat/queries"
)

// A busy key gets a new snapshot after each step of the erasure, which has to end all the same.
func TestEraseFindsSnapshotsStoredMeanwhile(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.stream("s", commands.PolicyPatch{Versioned: new(true)})
	b.stream("snapshots", commands.PolicyPatch{Versioned: new(true)})
	b.declare("copies", spec.Standard, commands.PolicyPatch{})
	ids := b.publish("s", message("ann", `"Lovelace"`), message("ann", "2"))
	page, err := queries.New(b.pool).Key(ctx, "s", "ann", queries.KeyFilter{Snapshot: new(int64)})
	require.NoError(t, err)
	snapshot := message("ann", fmt.Sprintf(`{"version":2,"state":"Lovelace","basis":%q}`, page.Basis))
	var stored int64
	store := func() error {
		snapshot.ExpectedVersion = new(stored)
		_, err := b.Publish(ctx, commands.PublishRequest{Channel: "snapshots", Messages: []commands.Message{snapshot}})
		return err
	}
	_, _, err = b.DeclareLink(ctx, "", spec.LinkSpec{Source: "snapshots", Target: "copies"})
	require.NoError(t, err)

	// A transaction of an erasure would not see the snapshot.
	erasing, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	_, err = erasing.Exec(ctx, `select pg_advisory_xact_lock(leat_core.lock_class('erase'), 1)`)
	require.NoError(t, err)
	require.ErrorContains(t, store(), "may contain an erased event")
	require.NoError(t, erasing.Rollback(ctx))

	result := b.erase(commands.EraseRequest{IDs: ids[:1], Progress: func(commands.Erasure) {
		if store() == nil {
			stored++
		}
	}})
	require.Positive(t, stored)
	require.Equal(t, []int64{1 + stored, stored}, []int64{result.Messages, result.Snapshots})
	require.Empty(t, b.traces("Lovelace"))
	b.verify()
}
