package system

import (
	"fmt"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// A log that an earlier release has sealed, archived, trimmed and erased messages from passes the integrity checks,
// both before and after the upgrade.
func TestUpgradeKeepsEvidence(t *testing.T) {
	t.Parallel()
	forEachFormat(t, func(t *testing.T, program string) {
		url, folder := dbtest.URL(dbtest.NewEmpty(t)), t.TempDir()
		early, late, private := filepath.Join(folder, "early"), filepath.Join(folder, "late"), filepath.Join(folder, "signing.key")
		key := fileWith(t, offline(t, exitOK, "signing-key", "create", private))
		serve := []string{"--database-url", url, "--projections=false"}
		old := serveRelease(t, program, serve...)
		erasing, _ := old.Try("POST /v1/erase", `{"routingKey":"nobody"}`)
		erases := erasing != http.StatusNotFound
		compacts, signs := old.SQL(`select to_regclass('leat.stream_keys')`) != "", old.SQL(`select to_regclass('leat.tree_segments')`) != ""
		erasedByKey := exitOK
		if old.SQL(`select to_regclass('leat.nightly_erasures')`) != "" {
			erasedByKey = exitRefused // the release remembers both archives, so an erasure is unfinished until their next runs
		}
		if signs {
			old.Stop(syscall.SIGTERM)
			serve = append(serve, "--signing-key", private)
			old = serveRelease(t, program, serve...)
		}
		var auditor []string
		verify := func(archives ...string) {
			t.Helper()
			for _, dir := range archives {
				offline(t, exitOK, append([]string{"verify", "--archive", dir}, auditor...)...)
			}
		}

		old.Sendf("PUT /v1/channels/shop", `{"kind":"exchange","type":"fanout"}`)
		old.Sendf("PUT /v1/channels/orders", `{}`)
		old.Sendf("PUT /v1/links", `{"source":"shop","target":"orders"}`)
		var orders []api.Published
		for _, format := range []string{"ndjson", "parquet"} {
			old.order("gone", "ack")
			orders = old.order(format, "nack")
			old.cli("archive", "--to", early, "--format", format)
		}
		if signs {
			auditor = []string{"--key", key, "--checkpoint", fileWith(t, old.cli("log", "checkpoint"))}
		}
		verify(early)
		var proofs []string
		if erases {
			old.cli("erase", "--key", "parquet-ada", "--yes")
			old.cli("archive", "--to", early, "--format", "ndjson")
			verify(early)
		}
		for i := 0; signs && i < len(orders); i++ { // proofs of the erased message and of its neighbours
			proofs = append(proofs, fileWith(t, old.cli("trace", orders[i].MessageID.String(), "--proof")))
		}

		if !compacts { // without compaction, any waiting message would block retention
			old.cli("channel", "delete", "orders", "--force")
		}
		old.SQL(`select setval('leat.position_seq', last_value + 8388608) from leat.position_seq`)
		old.Sendf("PUT /v1/channels/later", `{}`)
		old.cli("archive", "--to", early)
		old.Stop(syscall.SIGTERM)
		old = serveRelease(t, program, append(serve, "--log-retention", "1ms")...)
		require.Eventually(t, func() bool { return old.SQL(`select 1 from leat.log_begin`) != "" }, 2*timeout, 100*time.Millisecond)
		for _, dir := range []string{early, late} {
			old.cli("archive", "--to", dir)
		}
		verify(early, late)
		if erases { // erase one message that only the archive has, and one that retention has kept
			old.cli("erase", "--key", "gone-ada", "--archive", early, "--yes")
			require.Equal(t, erasedByKey, clitest.Start(t, program, os.Environ(), "erase", "--key", "ndjson-ada", "--yes", "--url", old.URL).Wait())
			for range 2 {
				old.Publishf("later", `{"payload":1}`)
				old.cli("archive", "--to", early)
				old.cli("archive", "--to", late)
			}
			verify(early)
			// Expect an inconclusive verification for release 1.2.0. When it erased part of a batch that retention had
			// kept, it stored no digest of the rest.
			code := map[bool]int{false: exitOK, true: exitNothing}[path.Base(t.Name()) == "1.2.0"]
			offline(t, code, append([]string{"verify", "--archive", late}, auditor...)...)
		}
		old.Stop(syscall.SIGTERM)
		restored, _ := restoreArchive(t, late)
		verifyRestored(t, restored)

		broker := serveProcess(t, "--database-url", url, "--projections=false", "--signing-key", private)
		broker.Leat(append([]string{"verify", "--chain"}, auditor...)...)
		for _, proof := range proofs {
			offline(t, exitOK, "verify", "--proof", proof, "--key", key)
		}
		broker.Publishf("later", `{"payload":2}`)
		for _, dir := range []string{early, late} {
			broker.Leat("archive", "--to", dir)
		}
		auditor = slices.Concat(auditor, []string{"--key", key})
		verify(early, late)
		for _, name := range []string{"gone-bob", "ndjson-bob"} {
			if erase := []string{"erase", "--key", name, "--archive", early, "--yes"}; erasedByKey == exitOK {
				broker.Leat(erase...)
			} else {
				require.Contains(t, broker.Exits(erasedByKey, "", erase...).Errs, "until the next leat archive --to "+late)
			}
		}
		broker.Leat("archive", "--to", late)
		verify(early, late)
		broker.Leat(append([]string{"verify", "--chain"}, auditor...)...)
		// The restored log must still verify, although one message was erased only in the archive, which makes the
		// restore drop the old seals (log hashes) from that message onwards.
		if restored, _ = restoreArchive(t, early); signs {
			verifyRestored(t, restored, auditor...)
		}
	})
}

// order publishes one message for each of three customers, then acks or nacks (as verb says) their copies in the queue
// "orders". After each step, it seals the log, which extends its hash chain.
func (r releasedBroker) order(name, verb string) []api.Published {
	r.T.Helper()
	const message = `{"payload":{"name":"%[1]s"},"routingKey":"%[1]s","headers":{"iban":"DE01"}}`
	published := r.Publishf("shop", "%s,%s,%s", fmt.Sprintf(message, name+"-ada"), fmt.Sprintf(message, name+"-bob"), fmt.Sprintf(message, name+"-eve"))
	r.Sendf("POST /v1/log/seal", `{}`)
	got := clitest.Decode[api.PollResult](r.T, r.Sendf("POST /v1/queues/orders/poll", `{"max":3}`)).Deliveries
	require.Len(r.T, got, 3)
	more := map[string]string{"nack": `,"action":"deadLetter","reason":"no stock"`}[verb]
	r.Sendf("POST /v1/queues/orders/"+verb, `{"receipts":[%q,%q,%q]%s}`, got[0].Receipt, got[1].Receipt, got[2].Receipt, more)
	r.Sendf("POST /v1/log/seal", `{}`)
	return clitest.Decode[api.PublishResult](r.T, published).Messages
}
