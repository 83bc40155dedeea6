package cli

import (
	"context"
	"io"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/brokerlog"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/archive/archivetest"
	"leat/eventstore/domain"
)

// correctedTwice publishes a message, dead-letters and corrects it twice with new routing keys, and archives the whole
// log. The first archive file has the original, and the second has both corrections. Retention leaves only the last
// correction, with the key "third", in the log.
func correctedTwice(t *testing.T) (a *audited, dir string) {
	t.Helper()
	a = newAudited(t, "")
	dir = filepath.Join(a.dir, "archive")
	a.Leat("channel", "declare", "people")
	a.Leat("publish", "people", `"Ada first"`, "--key", "first")
	a.Leat("archive", "--to", dir)
	for _, key := range []string{"second", "third"} {
		d := a.LeaseOne("people")
		a.Leat("nack", "people", d.Receipt, "--action", "deadLetter")
		a.Leat("dead-letters", "correct", "people", d.MessageID.String(), `"Ada `+key+`"`, "--key", key)
	}
	a.closePartition()
	a.Leat("archive", "--to", dir)
	a.dropClosed()
	a.Leat("archive", "--to", dir)
	return a, dir
}

func TestEraseReachesDroppedVersionsInAnArchive_Long(t *testing.T) {
	t.Parallel()
	a, dir := correctedTwice(t)

	// A dry run works while another process writes the archive.
	folder, err := os.Open(dir)
	require.NoError(t, err)
	defer folder.Close()
	require.NoError(t, syscall.Flock(int(folder.Fd()), syscall.LOCK_EX))
	require.Contains(t, a.Leat("erase", "--key", "third", "--archive", dir, "--dry-run"), "2 more were only in the archive")
	require.NoError(t, syscall.Flock(int(folder.Fd()), syscall.LOCK_UN))

	require.Contains(t, a.Leat("erase", "--key", "third", "--archive", dir, "--yes"), "2 more were only in the archive")
	require.NotContains(t, a.Leat("log", "--archive", dir), "Ada ")
	require.Equal(t, "leat: found no events\n", a.Exits(exitOK, "", "log", "--archive", dir, "--key", "third").Errs)
	a.verify(exitOK, "", "--archive", dir)
}

func TestEraseSparesAMessageWithAReusedID_Long(t *testing.T) {
	t.Parallel()
	a, dir := correctedTwice(t)
	a.Leat("archive", "--forget", dir)
	a.closePartition()
	a.Leat("archive", "--to", t.TempDir())
	a.dropClosed()
	a.SQL(`set local session_replication_role = replica;
		update leat.events set at = at + interval '1 s', routing_key = 'other', payload = '"Cem"', data = null
		where kind = 'message.published' and routing_key = 'third'`)

	require.Contains(t, a.Leat("erase", "--key", "third", "--archive", dir, "--yes"), "3 more were only in the archive")
	require.NotContains(t, a.Leat("log", "--archive", dir), "Ada ")
	require.Contains(t, a.Leat("peek", "people"), "Cem")
}

// oneReceipt is a broker that fails after it has signed one erasure receipt.
type oneReceipt struct {
	brokerlog.Log
	given bool
}

func (s *oneReceipt) Receipt(ctx context.Context, r eventstore.ArchivedRange) (string, error) {
	if s.given {
		return "", io.ErrUnexpectedEOF
	}
	s.given = true
	return s.Log.Receipt(ctx, r)
}

// An erasure made only in the archive, with no event in the log, can be resumed after an interruption. The archive then
// passes verification only through the erasure receipts that the broker has signed.
func TestEraseByReceipts_Long(t *testing.T) {
	t.Parallel()
	a, dir := correctedTwice(t)
	broker, err := client.New(a.URL, client.Options{})
	require.NoError(t, err)
	erase := func(messages int) error {
		selection := archive.Selection{RoutingKey: new("third")}
		found, err := archivetest.EraseByReceipts(t.Context(), &oneReceipt{Log: brokerlog.Log{Broker: broker}}, dir, selection)
		require.Equal(t, messages, found)
		return err
	}
	require.ErrorIs(t, erase(3), io.ErrUnexpectedEOF)
	require.NoError(t, erase(1))
	require.NotContains(t, a.Leat("log", "--archive", dir), "Ada ")
	manifest := filepath.Join(dir, "manifest.json")
	require.NotContains(t, clitest.ReadFile(t, manifest), "erasing")

	require.NotContains(t, a.verify(exitOK, "", "--archive", dir), "receipt")
	require.Contains(t, a.Leat("verify", "--archive", dir), "only a receipt confirms")
	require.Contains(t, a.Exits(exitNoResult, "", "verify", "--archive", dir, "--checkpoint", a.older, "-o", "json").Out, "uncheckedReceipts")

	// Without its erasure receipt, the rewritten archive must fail verification. That the log has recorded the
	// archive's files does not replace a message.erased event, even after retention.
	clitest.WriteFile(t, manifest, strings.ReplaceAll(clitest.ReadFile(t, manifest), `"receipt"`, `"other"`))
	a.Leat("archive", "--to", dir)
	require.Contains(t, a.verify(exitDifferent, "", "--archive", dir), "was changed")
}

// unawareOfDrops is the log as the archiver of 1.8.0 saw it when retention overtook an erasure.
type unawareOfDrops struct{ brokerlog.Log }

func (s unawareOfDrops) Events(ctx context.Context, kind domain.Kind, from domain.Position) iter.Seq2[api.Event, error] {
	if kind == eventstore.LogDropped {
		return func(func(api.Event, error) bool) {}
	}
	return s.Log.Events(ctx, kind, from)
}

// This follows the repair that UPGRADING.md describes.
func TestEraseRemovesTheKeyOfAnErasedMessage_Long(t *testing.T) {
	t.Parallel()
	for name, closed := range map[string]bool{"continued archive": false, "closed archive": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := newAudited(t, "")
			dir := filepath.Join(a.dir, "archive")
			a.closePartition()
			a.Leat("archive", "--to", dir)
			a.dropClosed()
			a.Leat("erase", "--id", a.eve, "--yes")
			broker, err := client.New(a.URL, client.Options{})
			require.NoError(t, err)
			_, _, err = archive.Write(t.Context(), unawareOfDrops{brokerlog.Log{Broker: broker}}, dir, "", func(_, _ domain.Position) {})
			require.NoError(t, err)
			if closed {
				a.closePartition()
				a.Leat("archive", "--to", t.TempDir())
				a.dropClosed()
			}
			eraser, err := archive.NewEraser(t.Context(), brokerlog.Log{Broker: broker}, dir)
			require.NoError(t, err)
			defer eraser.Close()
			isClosed, err := eraser.Check(t.Context())
			require.NoError(t, err)
			require.Equal(t, closed, isClosed)
			require.NotContains(t, a.Leat("log", "--archive", dir), "DE03")
			require.Contains(t, a.Leat("log", "--archive", dir, "--key", "eve@example.org"), "eve@example.org")

			a.Leat("erase", "--id", a.eve, "--archive", dir, "--yes")
			events := a.Leat("log", "--archive", dir)
			require.NotContains(t, events, "eve@example.org")
			require.Contains(t, events, "bob@example.org")
			a.verify(exitOK, "", "--archive", dir)
		})
	}
}
