package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

func TestChangeIsAllOrNothing(t *testing.T) {
	t.Parallel()
	b := setup(t)
	old := b.declare("q", spec.Standard, commands.PolicyPatch{})
	results, err := b.Change(ctx, "ann", commands.DeleteChannel{Name: "q"},
		commands.DeclareChannel{Spec: commands.ChannelSpec{Name: "q"}}, commands.DeclareChannel{Spec: commands.ChannelSpec{Name: "r"}},
		commands.DeclareLink{Spec: spec.LinkSpec{Source: "q", Target: "r"}},
		commands.AlterChannel{Name: "q", Patch: commands.PolicyPatch{DeadLetterTo: new("r")}})
	require.NoError(t, err)
	require.Equal(t, "r", results[4].Channel.Policy.DeadLetterTo)
	require.True(t, results[1].Created)
	require.Equal(t, "r", results[3].Link.Target)
	b.publishTexts("q", "", "1", "2")
	b.poll(commands.PollRequest{Queue: "q", Lease: time.Hour})

	stale := commands.Precondition{ID: old.ID}
	for code, changes := range map[domain.Code][]commands.Change{
		domain.ChannelNotFound: {
			commands.DeleteChannel{Name: "q", Force: true, If: stale},
			commands.AlterChannel{Name: "q", If: stale},
			commands.AlterChannel{Name: "\x00"},
			commands.DeclareLink{Spec: spec.LinkSpec{Source: "q", Target: "r"}, SourceID: old.ID},
			commands.DeclareLink{Spec: spec.LinkSpec{Source: "new", Target: "q"}, TargetID: old.ID},
		},
		domain.ChannelNotEmpty: {commands.DeleteChannel{Name: "q", Force: true, If: commands.Precondition{Empty: true}}},
		domain.ChannelInUse: {
			commands.AlterChannel{Name: "q", If: commands.Precondition{Unused: true}},
			commands.AlterChannel{Name: "r", If: commands.Precondition{Idle: true}},
			commands.AlterChannel{Name: "q", If: commands.Precondition{Unlinked: true}},
		},
	} {
		for _, change := range changes {
			_, err := b.Change(ctx, "bob", commands.DeclareChannel{Spec: commands.ChannelSpec{Name: "new"}}, change)
			require.Equal(t, code, refusal(t, err).Code, "%#v", change)
		}
	}
	require.Empty(t, texts(t, b.pool, `select kind::text from leat.events where actor = 'bob'`))

	results, err = b.Change(ctx, "ann", commands.DeleteChannel{Name: "q", Force: true, If: commands.Precondition{ID: results[1].Channel.ID}})
	require.NoError(t, err)
	require.EqualValues(t, 2, results[0].Messages)
}
