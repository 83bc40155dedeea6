package cli

import (
	"cmp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

// Each error that the CLI tells apart has a subcode, so its advice does not depend on the wording.
func TestAdviceFollowsTheSubcode(t *testing.T) {
	t.Parallel()
	pool, url := dbtest.NewURL(t)
	dbtest.Partitions(t, pool, 1024)
	clitest.InDatabase(t, url, `select leat_core.declare_channel('q', 'queue', 'standard', '{}', 'test'); drop table leat.events_1`)
	require.NoError(t, eventstore.New(pool).MakePartitions(t.Context()))
	broker := clitest.Serve(t, "--database-url", url, "--projections=false")
	broker.Sendf("PUT /v1/channels/s", `{"kind":"stream"}`)
	broker.Sendf("PUT /v1/channels/x", `{"kind":"exchange","type":"fanout"}`)

	const noAdvice, tooOld, versioned = `^leat: channel_not_found: .*\n$`, `too old for leat dead-letters recover --id:`, `leat channel alter . --versioned`
	for _, c := range []struct {
		args    string
		route   string // a request that causes the error, if the command does not
		code    domain.Code
		subcode string
		printed string
	}{
		{"poll s", "", domain.ChannelNotFound, domain.SubcodeWrongKind, noAdvice},
		{"poll x", "", domain.ChannelNotFound, domain.SubcodeWrongKind, noAdvice},
		{"point create q p", "", domain.ChannelNotFound, domain.SubcodeWrongKind, noAdvice},
		{"point create q p", "GET /v1/streams/q/messages", domain.ChannelNotFound, domain.SubcodeWrongKind, noAdvice},
		{"point create none p", "", domain.ChannelNotFound, "", `see leat channel list`},
		{"pause s", "", domain.InvalidField, domain.SubcodeWrongKind, `name one of its points too`},
		{"publish q 1 --key a --expected-version 0", "", domain.InvalidField, domain.SubcodeNotVersioned, versioned},
		{"publish s 1 --key a --expected-version 0", "", domain.InvalidField, domain.SubcodeNotVersioned, versioned},
		{"key show s a", "", domain.InvalidField, domain.SubcodeNotVersioned, versioned},
		{"log --from 1", "", domain.EventsGone, domain.SubcodeGap, `--across-gaps reads the rest`},
		{"disconnect q bob", "", domain.NotFound, domain.SubcodeNoConsumer, `leat consumers q lists their names`},
		{"dead-letters recover q --id 1", "GET /v1/later", domain.NotFound, domain.SubcodeNoRoute, tooOld},
		{"dead-letters recover q --id 1", "GET /v1/later?id=1", domain.UnknownField, domain.SubcodeNoRoute, tooOld},
	} {
		t.Run(cmp.Or(c.route, c.args), func(t *testing.T) {
			args := strings.Fields(c.args)
			var response []byte
			if c.route != "" {
				_, response = broker.Try(c.route, "")
			} else {
				response = []byte(command(t.Context(), "", broker.Args(append(args, "-o", "json")...)...).Errs)
			}
			problem := clitest.Decode[api.Problem](t, response)
			require.Equal(t, c.code, problem.Code, problem.Detail)
			assert.Equal(t, c.subcode, problem.Subcode, problem.Detail)

			problem.Detail = "No."
			got := command(t.Context(), "", append(args, "--url", refusingBroker(t, "1.14.0", &problem))...)
			assert.Regexp(t, c.printed, got.Errs)
		})
	}
}

// A republish from an archive names two channels. The advice depends on which of them is missing.
func TestAChannelThatTheArchiveLacks(t *testing.T) {
	t.Parallel()
	_, url := dbtest.NewURL(t)
	broker := clitest.Serve(t, "--database-url", url, "--projections=false")
	dir := t.TempDir()
	broker.Sendf("PUT /v1/channels/q", `{}`)
	broker.Leat("archive", "--to", dir)
	noSource := broker.Exits(exitNoResult, "", "republish", "start", "none", "q", "--archive", dir)
	require.Contains(t, noSource.Errs, "leat log --archive with --kind channel.declared")
	noTarget := broker.Exits(exitNoResult, "", "republish", "start", "q", "none", "--archive", dir)
	require.Contains(t, noTarget.Errs, "see leat channel list")
}
