package cli

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/evidence"
	"leat/migrations/dbtest"
)

// audited is a test broker that signs its log, together with the public key and earlier checkpoint that an auditor
// would keep.
type audited struct {
	*clitest.Process
	pool       *pgxpool.Pool
	dir        string
	key, older string   // files with the public key and an older checkpoint
	login      []string // the flags that log an administrator in, once there are users

	ada, bob, eve string // the ids of three customers' orders
	correction    string // id of the correction of Ada's dead letter
}

// newAudited starts a signing broker, and publishes a batch of three orders that are routed to a queue. Ada's and Bob's
// are dead-lettered together, Eve's is acked, and Ada's is corrected. It then saves a checkpoint, as an auditor would.
// The fields argument is extra JSON to add to each message.
func newAudited(t *testing.T, fields string) *audited {
	t.Helper()
	a := &audited{dir: t.TempDir()}
	private := filepath.Join(a.dir, "signing.key")
	a.key = a.file(t, "leat.pub", clitest.Command(t.Context(), "", "signing-key", "create", private).Out)
	var url string
	a.pool, url = dbtest.NewURL(t)
	a.Process = clitest.Serve(t, "--database-url", url, "--signing-key", private, "--seal", "0", "--projections=false")
	a.Sendf("PUT /v1/channels/shop", `{"kind":"exchange","type":"fanout"}`)
	a.Sendf("PUT /v1/channels/orders", `{}`)
	a.Sendf("PUT /v1/links", `{"source":"shop","target":"orders"}`)
	order := `{"payload":{"amount":%d},"routingKey":"%s@example.org","headers":{"iban":"DE0%[1]d"}` + fields + "}"
	published := clitest.Decode[api.PublishResult](t, a.Publishf("shop", "%s,%s,%s",
		fmt.Sprintf(order, 1, "ada"), fmt.Sprintf(order, 2, "bob"), fmt.Sprintf(order, 3, "eve"))).Messages
	a.ada, a.bob, a.eve = published[0].MessageID.String(), published[1].MessageID.String(), published[2].MessageID.String()
	got := clitest.Decode[api.PollResult](t, a.Sendf("POST /v1/queues/orders/poll", `{"max":3,"lease":"1h"}`)).Deliveries
	require.Len(t, got, 3)
	a.Sendf("POST /v1/queues/orders/nack", `{"receipts":[%q,%q],"action":"deadLetter","reason":"no stock"}`, got[0].Receipt, got[1].Receipt)
	a.Sendf("POST /v1/queues/orders/ack", `{"receipts":[%q]}`, got[2].Receipt)
	a.correction = clitest.Decode[api.CorrectResult](t,
		a.Sendf(fmt.Sprintf("POST /v1/queues/orders/dead-letters/%d/correct", got[0].MessageID), `{"payload":{"amount":10}}`)).MessageID.String()
	a.Leat("log", "seal")
	a.older = a.file(t, "older.txt", a.Leat("log", "checkpoint"))
	return a
}

func (a *audited) file(t *testing.T, name, text string) string {
	t.Helper()
	clitest.WriteFile(t, filepath.Join(a.dir, name), text)
	return filepath.Join(a.dir, name)
}

func (a *audited) proof(id string) clitest.Result {
	a.T.Helper()
	return a.Exits(0, "", "trace", id, "--proof", "--checkpoint", a.older)
}

// verify runs leat verify with the auditor's key and checkpoint.
func (a *audited) verify(code int, stdin string, args ...string) string {
	a.T.Helper()
	got := a.Exits(code, stdin, append([]string{"verify", "--key", a.key, "--checkpoint", a.older}, args...)...)
	return got.Out + got.Errs
}

// proven returns the kinds of a proof's message events, each with its withheld fields.
func (a *audited) proven(id string) string {
	a.T.Helper()
	var kinds []string
	verified := a.Exits(0, a.proof(id).Out, "verify", "--key", a.key, "--checkpoint", a.older, "--proof", "-", "-o", "json")
	for _, e := range clitest.Decode[evidence.Verified](a.T, []byte(verified.Out)).Events {
		if kind, ours := strings.CutPrefix(e.Kind, "message."); ours {
			if len(e.Erased) > 0 {
				kind += "(erased)"
			}
			if len(e.Withheld) > 0 {
				kind += "(withheld)"
			}
			kinds = append(kinds, kind)
		}
	}
	return strings.Join(kinds, " ")
}

// expire lets retention drop or compact all that the log has now.
func (a *audited) expire() {
	a.T.Helper()
	a.closePartition()
	a.dropClosed()
}

func (a *audited) closePartition() {
	a.T.Helper()
	a.SQL(`select setval('leat.position_seq', min(high)), leat.make_partitions() from leat.partitions where high > leat_core.settled_position();
		select leat_core.append('access.denied', null, 'test')`)
}

func (a *audited) dropClosed() {
	a.T.Helper()
	retention := eventstore.Retention{Store: eventstore.New(a.pool), Age: 1}
	for deadline := time.Now().Add(clitest.Timeout); ; <-time.After(20 * time.Millisecond) { // retry: the broker's background work may delay retention
		a.run("log seal")
		dropped, err := retention.Drop(a.T.Context())
		if !errors.Is(err, &domain.Error{Code: domain.Busy}) {
			require.NoError(a.T, err)
		}
		if dropped > 0 {
			return
		}
		require.True(a.T, time.Now().Before(deadline), "retention drops nothing: %v", err)
	}
}

// verifyAll updates the named archives, then requires that they and the log pass verification and report the given
// number of erasures since the auditor's checkpoint.
func (a *audited) verifyAll(erasures int, archives ...string) {
	a.T.Helper()
	want := fmt.Sprintf("erasures since that checkpoint: %d", erasures)
	for _, name := range archives {
		a.Leat("archive", "--to", filepath.Join(a.dir, name))
		require.Contains(a.T, a.verify(0, "", "--archive", filepath.Join(a.dir, name)), want, name)
	}
	require.Contains(a.T, a.verify(0, "", "--chain"), want)
}

// A message's proof has the history of its origin and copies, including a corrected dead letter, and reveals nothing
// about other customers in the same batch.
func TestEvidenceOfAFamily_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	const story = "published routed copied(withheld) delivered dead_lettered published redriven"
	require.ElementsMatch(t, strings.Fields(story), strings.Fields(a.proven(a.ada)))
	require.Equal(t, a.proven(a.ada), a.proven(a.correction))
	ada := a.proof(a.ada)
	require.NotRegexp(t, "bob@|eve@", ada.Out)
	require.Contains(t, ada.Errs, "withholds fields of 1 events")
	a.verifyAll(0, "early")

	spliced, eve := clitest.Decode[api.Proof](t, []byte(a.proof(a.bob).Out)), clitest.Decode[api.Proof](t, []byte(a.proof(a.eve).Out))
	spliced.Events[len(spliced.Events)-1], spliced.Truncated = eve.Events[len(eve.Events)-1], true
	text, err := json.Marshal(spliced)
	require.NoError(t, err)
	require.Contains(t, a.verify(exitDifferent, string(text), "--proof", "-"), "concerns neither message "+a.bob)

	// Bob's and Ada's messages share one failure reason, but erasing his must not show up in her proof.
	a.Leat("erase", "--id", a.bob, "--reason", "Bob has asked", "--yes")
	require.Contains(t, a.proven(a.ada), "dead_lettered(withheld)")
	require.NotContains(t, a.proof(a.ada).Out, "Bob ") // with the space, which no hash in base64 has
	require.Regexp(t, `published\(erased\) .*dead_lettered\(erased\)`, a.proven(a.bob))
	require.Contains(t, a.verify(0, a.proof(a.bob).Out, "--proof", "-"), "erasures since that checkpoint: 1")
	a.verifyAll(1, "early")
}

// Proofs still verify when retention keeps a corrected message that is still queued, but drops the dead letter that it
// replaced. So do archives, whether they were started before or after retention ran.
func TestEvidenceAfterRetention_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	a.Leat("erase", "--id", a.eve, "--yes") // rewrites a batch event that retention will keep for Bob's dead letter
	a.verifyAll(1, "early")
	a.expire()
	require.Contains(t, a.proven(a.correction), "published")
	require.Equal(t, "published routed copied(withheld) delivered dead_lettered", a.proven(a.bob))
	a.verifyAll(0, "late") // expect 0 erasures: retention has dropped the erasure event

	a.Leat("erase", "--id", a.correction+","+a.bob, "--archive", filepath.Join(a.dir, "late"), "--yes")
	require.Contains(t, a.proven(a.correction), "published(erased)")
	require.NotRegexp(t, "ada@|bob@", a.Leat("log", "--archive", filepath.Join(a.dir, "late")))
	require.Contains(t, a.verify(0, "", "--archive", filepath.Join(a.dir, "late")), "erasures have rewritten")
	a.verify(0, "", "--chain")

	url := dbtest.URL(dbtest.New(t))
	for _, args := range [][]string{
		{"restore", "--archive", filepath.Join(a.dir, "late")}, {"verify", "--key", a.key, "--checkpoint", a.older},
	} {
		got := clitest.Command(t.Context(), "", append(args, "--database-url", url)...)
		require.Zero(t, got.Code, got.Out+got.Errs)
	}
}

// The read models still verify after erasures in two dead-lettered batches. The second erasure leaves a row of the
// failure statistics with the same count, but derived from different events.
func TestViewsVerifyAfterErasuresInFailedBatches_Long(t *testing.T) {
	t.Parallel()
	p := clitest.Serve(t, "--database-url", dbtest.URL(dbtest.New(t)))
	p.Sendf("PUT /v1/channels/orders", `{}`)
	var ids []string
	for _, reason := range []string{"no stock", "no address"} {
		p.Publishf("orders", `{"payload":1,"routingKey":"shop"},{"payload":2,"routingKey":"shop"}`)
		got := clitest.Decode[api.PollResult](t, p.Sendf("POST /v1/queues/orders/poll", `{"max":2}`)).Deliveries
		p.Sendf("POST /v1/queues/orders/nack", `{"receipts":[%q,%q],"action":"deadLetter","reason":%q}`, got[0].Receipt, got[1].Receipt, reason)
		ids = append(ids, got[0].MessageID.String(), got[1].MessageID.String())
	}
	require.Eventually(t, func() bool { return p.SQL(`select count(*) from leat.failing_keys`) == "2" }, clitest.Timeout, 20*time.Millisecond)
	p.Leat("erase", "--id", ids[0], "--yes")
	p.Leat("erase", "--id", ids[1]+","+ids[2], "--yes")
	p.Leat("verify")
}

// A forged archive index can have a valid checksum and still hide events from leat trace, so verification compares each
// index with the events in its archive file.
func TestForgedIndex_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	for _, format := range []string{"ndjson", "parquet"} {
		dir := filepath.Join(a.dir, format)
		a.Leat("archive", "--to", dir, "--format", format)
		a.Leat("verify", "--archive", dir)
		manifest := filepath.Join(dir, "manifest.json")
		var m archive.Manifest
		require.NoError(t, json.Unmarshal([]byte(clitest.ReadFile(t, manifest)), &m))
		f := &m.Files[0]
		empty := zstd.EncodeTo(nil, []byte("{}"))
		sum := sha256.Sum256(slices.Concat([]byte("leat-index-1"), f.SHA256[:], empty))
		forged := slices.Concat(sum[:16], empty)
		f.Index = base64.StdEncoding.EncodeToString(forged)
		withSummary, err := json.Marshal(m)
		require.NoError(t, err)

		index := filepath.Join(dir, f.Name+".index")
		for file, content := range map[string][]byte{index: forged, manifest: withSummary} {
			require.NoError(t, os.WriteFile(file, content, 0o600))
			require.Contains(t, a.Exits(exitDifferent, "", "verify", "--archive", dir).Errs, "traces can miss events", file)
			require.NoError(t, os.Remove(index))
			a.Leat("archive", "--to", dir, "--index")
			a.Leat("verify", "--archive", dir)
		}
	}
}
