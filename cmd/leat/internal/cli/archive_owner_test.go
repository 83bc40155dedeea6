package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/brokerlog"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/archive"
	"leat/eventstore/archive/archivetest"
	"leat/migrations/dbtest"
)

// A database that is restored from a nightly archive works beside its original.
func TestArchiveOwner_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	dir, link, empty := filepath.Join(a.dir, "archive"), filepath.Join(a.dir, "link"), dbtest.URL(dbtest.NewYoung(t))
	manifest := filepath.Join(dir, "manifest.json")
	require.NoError(t, os.Symlink(dir, link))
	a.Leat("archive", "--to", dir)
	restored := clitest.Command(t.Context(), "", "restore", "--archive", dir, "--database-url", empty, "--token-file", filepath.Join(a.dir, "token"))
	require.Zero(t, restored.Code, restored.Errs)
	drill := clitest.Serve(t, "--database-url", empty, "--projections=false")
	requireRefused := func(p *clitest.Process, advice string) {
		t.Helper()
		before := clitest.ReadFile(t, manifest)
		require.Contains(t, p.Exits(exitFailed, "", "archive", "--to", link).Errs, advice)
		require.Contains(t, p.Exits(exitFailed, "", "erase", "--key", "eve@example.org", "--archive", link, "--yes").Errs, "nothing was erased")
		require.Equal(t, before, clitest.ReadFile(t, manifest))
	}
	requireRefused(drill, "run leat archive --takeover if")
	drill.Leat("archive", "--to", t.TempDir())

	// An archive of an earlier release names no owner, until its own database continues it.
	clitest.WriteFile(t, manifest, regexp.MustCompile(`,\s+"owner": \{[^}]*\}`).ReplaceAllString(clitest.ReadFile(t, manifest), ""))
	require.NotContains(t, clitest.ReadFile(t, manifest), "owner")
	requireRefused(drill, "run leat archive --takeover if")
	a.Leat("archive", "--to", link)
	require.Contains(t, clitest.ReadFile(t, manifest), clitest.Value[api.Status](a.Process, "status").Copy.ID)

	// The commands of an earlier release ignore the owner. The original then stops, until an operator confirms the erasure.
	broker, err := client.New(drill.URL, client.Options{})
	require.NoError(t, err)
	drill.Leat("erase", "--key", "bob@example.org", "--yes")
	_, err = archivetest.EraseByReceipts(t.Context(), brokerlog.Log{Broker: broker}, dir, archive.Selection{RoutingKey: new("bob@example.org")})
	require.NoError(t, err)
	require.Contains(t, a.Exits(exitFailed, "", "archive", "--to", dir).Errs, "leat erase --archive "+dir)
	require.Empty(t, a.Leat("log", "--kind", "message.erased"))
	require.Contains(t, a.Leat("erase", "--archive", dir, "--yes"), "1 message erased")
	a.Leat("publish", "orders", "1")
	a.Leat("archive", "--to", dir)

	// One archive can be handed over, and taken back.
	drill.Leat("archive", "--takeover", "--to", dir)
	requireRefused(a.Process, "leat archive --takeover --to "+link)
	require.Contains(t, drill.Exits(exitFailed, "", "archive", "--to", dir).Errs, "does not continue")
	a.Leat("archive", "--takeover", "--to", link)
	a.Leat("erase", "--key", "eve@example.org", "--archive", dir, "--yes")
	requireRefused(drill, "only reads it")
}

// The broker plans an erasure in its continuous archive alike for a dry run and a real run.
func TestEraseInTheContinuousArchive_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	dir := filepath.Join(a.dir, "archive")
	a.Sendf("PUT /v1/channels/bills", `{"mode":"fifo"}`)
	invoice := a.SQL(`select leat.publish('bills', '1', 'zoe@example.org', caused_by => '{` + a.eve + `}')`)
	a.Leat("nack", "bills", a.LeaseOne("bills").Receipt, "--action", "deadLetter")
	a.Leat("dead-letters", "purge", "bills", "--all", "--yes")
	a.closePartition()
	a.Leat("archive", "--to", dir)
	a.dropClosed()
	broker := clitest.Serve(t, "--database-url", dbtest.URL(a.pool), "--projections=false", "--archive", dir, "--archive-interval", "100ms")
	await := func() {
		require.Eventually(t, func() bool {
			state := clitest.Value[api.Status](broker, "status").Archive
			return state.To > 0 && state.PendingErasures == 0
		}, timeout, 50*time.Millisecond)
	}
	await()
	erase := []string{"erase", "--headers", `{"iban":"DE03"}`, "--with-effects"}

	// A request that only reads never has an uncertain outcome.
	require.NoError(t, os.Rename(dir, dir+".away"))
	for _, args := range [][]string{append(erase, "--dry-run"), {"find", "--key", "zoe@example.org"}} {
		require.NotContains(t, broker.Exits(exitFailed, "", args...).Errs, "uncertain")
	}
	require.False(t, clitest.Value[api.Erasure](broker, "erase", "--key", "nobody", "--with-effects", "--yes").Effects.Complete)
	require.NoError(t, os.Rename(dir+".away", dir))

	planned, done := clitest.Value[api.Erasure](broker, append(erase, "--dry-run")...), clitest.Value[api.Erasure](broker, append(erase, "--yes")...)
	require.Equal(t, invoice, planned.Effects.Messages[0].MessageID.String())
	require.Equal(t, []any{planned.Messages, planned.Archived, planned.Effects}, []any{done.Messages, done.Archived, done.Effects})
	await()
	require.NotContains(t, a.Leat("log", "--archive", dir)+a.Leat("log")+a.Leat("circuit", "list"), "zoe@")
}
