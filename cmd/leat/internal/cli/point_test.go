package cli

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore"
)

func checkPoints(t *testing.T, p *clitest.Process) {
	p.Leat("channel", "declare", "flow", "--kind", "stream")
	p.Exits(exitOK, "{\"payload\":0}\n{\"payload\":1}\n{\"payload\":2}\n", "publish", "flow", "--ndjson")
	require.Regexp(t, `next +3\n`, p.Leat("point", "create", "flow", "end", "--from", "latest"))
	made := clitest.Value[api.Point](p, "point", "create", "flow", "billing")
	require.EqualValues(t, 3, made.Lag)
	require.Equal(t, made.CreatedAt, clitest.Value[api.Point](p, "point", "create", "flow", "billing").CreatedAt, "it exists")
	require.Len(t, clitest.Value[api.Point](p, "point", "create", "flow", "group", "--partitions", "4", "--from", "latest").Partitions, 4)
	require.Regexp(t, `billing +0 +3 +\d.*s +1 +0 +-\n(.*\n)*group +3 +0 +- +4 +0 +-\n`, p.Leat("point", "list", "flow"))

	require.Regexp(t, `lag +1\n`, p.Leat("point", "commit", "flow", "billing", "1", "--epoch", made.Epoch.String()))
	require.Contains(t, p.Exits(exitFailed, "", "point", "commit", "flow", "billing", "0").Errs, "commit_behind")
	require.Contains(t, p.Exits(exitFailed, "", "point", "commit", "flow", "billing", "7").Errs, "offset_ahead")
	require.Contains(t, p.Exits(exitFailed, "", "point", "commit", "flow", "billing", "1", "--epoch", "1").Errs, "epoch_changed")
	require.Contains(t, p.Exits(exitUsage, "", "point", "commit", "flow", "billing", "last").Errs, `"last" is not an offset`)
	require.EqualValues(t, 1, clitest.Value[api.Point](p, "point", "reset", "flow", "billing", "--from", "1").Next)
	require.EqualValues(t, 0, clitest.Value[api.Point](p, "point", "reset", "flow", "billing", "--from", "2020-01-01T00:00:00Z").Next)
	require.Contains(t, p.Exits(exitUsage, "", "point", "reset", "flow", "billing").Errs, "name the new offset")
	require.Contains(t, p.Exits(exitFailed, "", "point", "reset", "flow", "billing", "--from", "somewhere").Errs, "from is neither earliest, latest nor an offset")
	require.Regexp(t, `partition +3 +3`, p.Leat("point", "show", "flow", "group"))

	require.Regexp(t, `lag +0\n(.*\n)*match +topic a\.#`, p.Leat("point", "create", "flow", "some", "--from", "earliest", "--pattern", "a.#"))
	require.Contains(t, p.Exits(exitUsage, "", "point", "alter", "flow", "some", "--headers", "{").Errs, "must be a JSON object")
	require.Regexp(t, `lag +3\n(.*\n)*backoff +fixed, 2s to 30s`, p.Leat("point", "alter", "flow", "some", "--match", "all", "--retry-strategy", "fixed", "--base-delay", "2s"))
	p.Leat("point", "fail", "flow", "some", "0", "--reason", "no such customer")
	require.Regexp(t, `retrying +offset 0, attempt 1 of 5 failed\nmessage .*\nerror +no such customer\nnext try +\d`, p.Leat("point", "show", "flow", "some"))
	require.Contains(t, p.Leat("point", "list", "flow"), "retrying offset 0")
	require.Regexp(t, `next +1\n`, p.Leat("point", "skip", "flow", "some", "0", "--reason", "a test"))
	require.Regexp(t, `outcome +skipped\n`, p.Exits(exitFailed, "", "point", "wait", "flow", "some", "0").Out)

	unread := clitest.Value[api.StreamPage](p, "peek", "flow").Messages[2].MessageID.String()
	require.Contains(t, p.Exits(exitFailed, "", "trace", unread, "--flow", "--wait", "1ms").Errs, "waits for point")
	p.Leat("trace", unread, "--flow", "--wait", "30s", "--ignore-points")
	require.Contains(t, p.Exits(exitUsage, "", "trace", unread, "--flow", "--ignore-points").Errs, "needs --wait")

	require.Regexp(t, `single active +yes\n`, p.Leat("point", "create", "flow", "end", "--single-active"))
	require.Contains(t, p.Exits(exitOK, "", "point", "alter", "flow", "group", "--single-active").Errs, "single-active has no effect")
	split := clitest.Value[api.Point](p, "point", "alter", "flow", "end", "--partitions", "2", "--single-active=false")
	require.Len(t, split.Partitions, 2)
	require.False(t, split.SingleActive)

	require.Contains(t, p.Leat("point", "delete", "flow", "billing"), "deleted")
	require.Contains(t, p.Exits(exitNoResult, "", "point", "show", "flow", "billing").Errs, "point_not_found")
	require.Contains(t, p.Exits(exitNoResult, "", "point", "list", "none").Errs, "channel_not_found")
	require.Contains(t, p.Leat("log", "--kind", string(eventstore.PointReset), "-o", "table"), "point.reset flow")
	p.Leat("channel", "delete", "flow", "--force")
}
