package cli

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/archive"
)

func TestEraseWithEffects_Long(t *testing.T) {
	t.Parallel()
	p := newAudited(t, "")
	p.Leat("channel", "declare", "pings")
	p.SQL(`select leat.publish('pings', '1', caused_by => array[leat.publish('pings', '0', 'ann')])`)
	listed := p.Leat("erase", "--key", "ann", "--dry-run")
	require.Contains(t, listed, "1 message would be erased\nThey caused 1 more, which --with-effects erases too:")
	require.Regexp(t, `message \d+ in pings`, listed)
	require.Contains(t, p.Leat("erase", "--key", "ann", "--with-effects", "--yes"), "2 messages erased")
}

// An erasure follows the chain of messages that Eve's order has caused: from its copy, through the archive and the log,
// to a message that is not archived yet.
func TestEraseWithEffectsInBothTiers_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	dir := filepath.Join(a.dir, "archive")
	a.Leat("channel", "declare", "bills")
	publish := func(payload, cause string) string {
		return a.SQL(`select leat.publish('bills', '"` + payload + `"', caused_by => '{` + cause + `}')`)
	}
	invoice := publish("her invoice", a.SQL(`select message_ids[3] from leat.events where kind = 'message.copied' order by position limit 1`))
	publish("unrelated", a.bob)
	a.Leat("purge", "bills", "--yes")
	a.closePartition()
	reminder := publish("her reminder", invoice)
	a.Leat("archive", "--to", dir)
	a.dropClosed()
	a.Leat("archive", "--to", dir)
	mail := publish("her mail", reminder)

	// Simulate a continuous archive that only another broker can read. This broker must then warn that its count leaves
	// out archived messages.
	a.SQL(`insert into leat.archiver (location, every) values ('` + dir + `', '1h') returning 1`)
	uncounted := a.Leat("erase", "--key", "nobody", "--dry-run")
	require.Contains(t, uncounted, "that only "+dir+" has")
	require.NotContains(t, uncounted, "No message matches")
	require.Contains(t, a.Leat("erase", "--key", "nobody", "--dry-run", "--archive", dir), "No message matches")
	a.SQL(`delete from leat.archiver returning 1`)

	erase := func(flags ...string) (messages, archived int64, effects []string) {
		e := clitest.Value[api.Erasure](a.Process, append([]string{"erase", "--key", "eve@example.org", "--archive", dir}, flags...)...)
		require.True(t, e.Effects.Complete)
		for _, m := range e.Effects.Messages {
			require.Equal(t, "bills", m.Channel)
			effects = append(effects, m.MessageID.String())
		}
		require.Len(t, effects, int(e.Effects.Count))
		return e.Messages, e.Archived, effects
	}
	messages, archived, effects := erase("--dry-run")
	require.EqualValues(t, 1, messages+archived)
	require.Equal(t, []string{invoice, reminder, mail}, effects)
	for _, flag := range []string{"--dry-run", "--yes"} {
		messages, archived, effects = erase("--with-effects", flag)
		require.Equal(t, [2]int64{2, 2}, [2]int64{messages, archived}, flag)
		require.Equal(t, []string{invoice, reminder, mail}, effects, flag)
	}
	left := a.Leat("log", "--archive", dir)
	require.NotRegexp(t, "eve@|DE03|her invoice|her reminder|her mail", left+a.Leat("log"))
	require.Contains(t, left, "unrelated")
	a.verify(exitOK, "", "--archive", dir)
}

// With a damaged archive file, the first erase still removes the routing key from the log. The second finds nothing in
// the log, but must not report success while the archive has the key.
func TestEraseAgainBesideADamagedFile_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	dir := filepath.Join(a.dir, "archive")
	a.Sendf("PUT /v1/channels/bills", `{"mode":"fifo"}`)
	a.Leat("archive", "--to", dir)
	a.Leat("circuit", "open", "bills", "zoe@example.org")
	files := clitest.Value[archive.Manifest](a.Process, "archive", "--to", dir).Files
	path := filepath.Join(dir, files[len(files)-1].Name)
	whole, err := os.ReadFile(path)
	require.NoError(t, err)
	clitest.WriteFile(t, path, string(make([]byte, len(whole))))

	erase := func(code int, key string) clitest.Result {
		return a.Exits(code, "", "erase", "--key", key, "--archive", dir, "--yes")
	}
	for range 2 {
		require.Contains(t, erase(1, "zoe@example.org").Errs, filepath.Base(path))
	}
	erase(exitOK, "eve@example.org")
	clitest.WriteFile(t, path, string(whole))
	erase(exitOK, "zoe@example.org")
	require.NotRegexp(t, "zoe@|eve@", a.Leat("log", "--archive", dir))
	a.verify(exitOK, "", "--archive", dir)
}
