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

// Each error that the CLI tells apart has a subcode, and keeps the wording that CLIs up to 1.9.0 match. Today's CLI needs
// only one of the two.
func TestSubcodesAndTheirWording(t *testing.T) {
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
		args     string
		route    string // a request that causes the error, if the command does not
		code     eventstore.Code
		subcode  string
		released string // what released CLIs look for in the detail
		printed  string
	}{
		{"poll s", "", eventstore.ChannelNotFound, domain.SubcodeWrongKind, `: it is a`, noAdvice},
		{"poll x", "", eventstore.ChannelNotFound, domain.SubcodeWrongKind, `: it is a`, noAdvice},
		{"point create q p", "", eventstore.ChannelNotFound, domain.SubcodeWrongKind, `: it is a`, noAdvice},
		{"point create q p", "GET /v1/streams/q/messages", eventstore.ChannelNotFound, domain.SubcodeWrongKind, `: it is a`, noAdvice},
		{"point create none p", "", eventstore.ChannelNotFound, "", ``, `see leat channel list`},
		{"pause s", "", eventstore.InvalidField, domain.SubcodeWrongKind, `queues only`, `name one of its points too`},
		{"publish q 1 --key a --expected-version 0", "", eventstore.InvalidField, domain.SubcodeNotVersioned, `policy versioned`, versioned},
		{"publish s 1 --key a --expected-version 0", "", eventstore.InvalidField, domain.SubcodeNotVersioned, `policy versioned`, versioned},
		{"key show s a", "", eventstore.InvalidField, domain.SubcodeNotVersioned, `policy versioned`, versioned},
		{"log --from 1", "", eventstore.EventsGone, domain.SubcodeGap, `are missing from the log`, `--across-gaps reads the rest`},
		{"disconnect q bob", "", eventstore.NotFound, domain.SubcodeNoConsumer, `^No consumer `, `leat consumers q lists their names`},
		{"dead-letters recover q --id 1", "GET /v1/later", eventstore.NotFound, domain.SubcodeNoRoute, `^There is nothing at `, tooOld},
		{"dead-letters recover q --id 1", "GET /v1/later?id=1", eventstore.UnknownField, domain.SubcodeNoRoute, `it takes none$`, tooOld},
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
			assert.Regexp(t, c.released, problem.Detail)

			reworded := problem
			reworded.Detail = "No."
			old := problem
			old.Subcode = ""
			for _, p := range []*api.Problem{&reworded, &old} {
				got := command(t.Context(), "", append(args, "--url", refusingBroker(t, "a1b2c3d4", p))...)
				assert.Regexp(t, c.printed, got.Errs)
			}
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
