package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/domain"
	"leat/eventstore/evidence"
)

func TestDrawTree(t *testing.T) {
	t.Parallel()
	draw := func(nodes ...flowNode) (lines []string) {
		for _, line := range drawTree(nodes) {
			lines = append(lines, line.text)
		}
		return lines
	}
	by := func(ids ...domain.MessageID) []domain.MessageID { return ids }
	require.Equal(t, []string{"2", "├─ 3", "│  └─ 6", "└─ 4", "   └─ 7", "5"},
		draw(flowNode{2, 0, by(1)}, flowNode{3, 2, nil}, flowNode{4, 2, nil}, flowNode{5, 0, nil}, flowNode{6, 3, by(5)}, flowNode{7, 0, by(3, 4)}))

	var chain []flowNode
	for id := range domain.MessageID(1000) {
		chain = append(chain, flowNode{id + 1, id, nil})
	}
	require.Equal(t, strings.Repeat("   ", maxTreeIndentDepth)+"…  1000", draw(chain...)[999])
}

func TestFlowAndItsProof_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	publish := func(channel string, args ...string) string {
		a.Sendf("PUT /v1/channels/"+channel, `{}`)
		return strings.TrimSpace(a.Leat(append([]string{"publish", channel, "{}", "--field", "messageId"}, args...)...))
	}
	invoice := publish("invoices", "--caused-by", a.correction, "--dedup-id", "ada")
	mail := publish("mails", "--caused-by", invoice+"\n"+a.correction)
	require.Contains(t, a.Exits(exitUsage, "", "publish", "mails", "{}", "--caused-by", "").Errs, "--caused-by takes message ids")
	require.Contains(t, a.Leat("message", mail), a.correction+", "+invoice)

	tree := fmt.Sprintf(`(?m)^%[1]s +shop .*\n└─ \d+ +orders .* copied from %[1]s\n   └─ %[2]s +orders .* correction of \d+\n`+
		` +└─ %[3]s +invoices .* caused by %[2]s\n +└─ %[4]s +mails .* caused by %[2]s, %[3]s\n`, a.ada, a.correction, invoice, mail)
	require.Regexp(t, strings.ReplaceAll(tree, `\n`, `( .*)?\n`), a.Leat("trace", invoice, "--flow"))
	require.Equal(t, invoice+"\n"+mail+"\n", a.Leat("trace", invoice, "--flow", "--scope", "descendants", "--field", "messageId"))
	waited := a.Exits(exitFailed, "", "trace", mail, "--flow", "--wait", "10ms")
	require.Contains(t, waited.Errs, "did not finish in time. Message "+mail+" in mails waits for a consumer.")
	require.Regexp(t, `(?m)─ `+mail+` +mails .* ready .* \{\}$`, waited.Out)
	a.Exits(exitUsage, "", "trace", mail, "--wait", "1s")
	first := clitest.Value[api.Flow](a.Process, "trace", mail, "--flow", "--limit", "4")
	require.Equal(t, a.ada+"\n", a.Leat("trace", mail, "--flow", "--cursor", first.NextCursor, "--field", "messageId"))

	prove := func(id string) string {
		return a.Exits(0, "", "trace", id, "--flow", "--proof", "--checkpoint", a.older).Out
	}
	proof := prove(mail)
	require.Regexp(t, strings.Replace(tree, "copied from", "copy of", 1), a.verify(0, proof, "--proof", "-"))
	require.NotRegexp(t, "bob@|eve@", proof)

	forged := func(change func(p *evidence.FlowProof)) string {
		p := clitest.Decode[evidence.FlowProof](t, []byte(proof))
		change(&p)
		text, err := json.Marshal(p)
		require.NoError(t, err)
		return a.verify(exitDifferent, string(text), "--proof", "-")
	}
	bob := clitest.Decode[api.Proof](t, []byte(a.proof(a.bob).Out)) // Bob's message shares batch events with Ada's, but is unrelated to it
	require.Contains(t, forged(func(p *evidence.FlowProof) { p.Proofs = slices.Insert(p.Proofs, 2, &bob) }), "no event connects message "+a.bob)
	require.Contains(t, forged(func(p *evidence.FlowProof) { p.Proofs = append(p.Proofs, p.Proofs[0]) }), "repeated")
	require.Contains(t, forged(func(p *evidence.FlowProof) { p.Proofs[1] = nil }), "missing")
	otherCause := regexp.MustCompile(`(causedBy\\": ?\[)`+a.correction).ReplaceAllString(proof, "${1}"+a.bob)
	require.Contains(t, a.verify(exitDifferent, otherCause, "--proof", "-"), "differs from what was sealed")

	a.Leat("erase", "--id", invoice, "--yes")
	erased := prove(mail)
	shown := a.verify(0, erased, "--proof", "-")
	require.Contains(t, shown, "caused by "+a.correction+" (as an erasure has left it)")
	require.Contains(t, shown, "erasures since that checkpoint: 1")
	mutateFlowProof(t, a, erased)
}

// A job causes the invoices of three customers. The proof for one of them need not show the others.
func TestWhatAFlowProofDisclosesAndLacks_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	publish := func(payload string, args ...string) string {
		return strings.TrimSpace(a.Leat(append([]string{"publish", "shop", payload, "--field", "messageId"}, args...)...))
	}
	job := publish("job")
	publish("for Grace", "--caused-by", job)
	publish("for Heidi", "--caused-by", job)
	invoice := publish("for Ivan", "--caused-by", job)
	mail := publish("to Ivan", "--caused-by", invoice)
	prove := func(scope string) clitest.Result {
		return a.Exits(0, "", "trace", invoice, "--flow", "--scope", scope, "--proof", "--checkpoint", a.older)
	}

	wide, disclosed := prove("all"), "discloses 2 other messages that neither led to message "+invoice
	require.Contains(t, wide.Out, "Grace")
	require.Contains(t, wide.Errs, disclosed)
	require.Contains(t, a.verify(0, wide.Out, "--proof", "-"), disclosed)

	direct := prove("direct")
	require.NotRegexp(t, "Grace|Heidi", direct.Out)
	require.NotContains(t, direct.Errs, "discloses")
	shown := a.verify(0, direct.Out, "--proof", "-")
	require.Contains(t, shown, "└─ "+mail)
	require.NotRegexp(t, "discloses|truncated|lacks", shown)

	changed := func(change func(p *evidence.FlowProof) any) string {
		p := clitest.Decode[evidence.FlowProof](t, []byte(direct.Out))
		text, err := json.Marshal(change(&p))
		require.NoError(t, err)
		return a.verify(0, string(text), "--proof", "-")
	}
	require.Contains(t, changed(func(p *evidence.FlowProof) any { p.Truncated = true; return p }), "it is truncated")
	require.Contains(t, changed(func(p *evidence.FlowProof) any { p.Proofs[0].Truncated = true; return p.Proofs[0] }), "it is truncated")
	require.Contains(t, changed(func(p *evidence.FlowProof) any { p.Proofs = slices.Delete(p.Proofs, 1, 2); return p }),
		"it lacks messages that led to this one: "+job+"\n", "without the mark, the sealed causes still show the gap")
}

// The proof of a flow may span several signed checkpoints. It must show that
// each extends the previous one, because the key's holder could also sign a fork of the log.
func TestFlowProofAcrossSeals_Long(t *testing.T) {
	t.Parallel()
	a := newAudited(t, "")
	effect := clitest.Value[api.PublishResult](a.Process, "publish", "orders", "1", "--caused-by", a.eve).Messages[0].MessageID
	broker, err := client.New(a.URL, client.Options{})
	require.NoError(t, err)
	older, err := evidence.ParseCheckpoint(clitest.ReadFile(t, a.older))
	require.NoError(t, err)
	own := clitest.Decode[api.Proof](t, []byte(a.proof(a.eve).Out))
	seals := 2 // grow and seal the log before each of the next two proof requests
	proof, err := evidence.ProveFlow(&own, []domain.MessageID{effect}, func(id domain.MessageID, since int64) (*evidence.Proof, error) {
		if seals--; seals >= 0 {
			a.Publishf("orders", `{"payload":1}`)
			a.Leat("log", "seal")
		}
		proof, err := broker.Proof(t.Context(), id, since)
		return &proof, err
	})
	require.NoError(t, err)
	require.Equal(t, older.Size, proof.Proofs[1].Since)
	require.Len(t, proof.Extensions, 2)
	with := func(extensions ...evidence.Extension) string {
		text, err := json.Marshal(evidence.FlowProof{Format: proof.Format, Proofs: proof.Proofs, Extensions: extensions})
		require.NoError(t, err)
		return string(text)
	}
	first, second := proof.Extensions[0], proof.Extensions[1]
	latest, err := evidence.ParseCheckpoint(second.Checkpoint)
	require.NoError(t, err)
	require.Contains(t, a.verify(0, with(first, second), "--proof", "-"), fmt.Sprintf(", %d events", latest.Size))
	require.Contains(t, a.Leat("verify", "--chain", "--checkpoint", a.file(t, "kept.json", with(first, second))), fmt.Sprintf("checkpoint of %d events", latest.Size))
	require.Contains(t, a.verify(exitDifferent, with(), "--proof", "-"), "nothing shows that its checkpoints")
	require.Contains(t, a.verify(exitDifferent, with(second), "--proof", "-"), "nothing shows that its checkpoints")
	require.Contains(t, a.verify(exitDifferent, with(first, second, first), "--proof", "-"), "does not extend")

	keys, err := evidence.ReadKeys(filepath.Join(a.dir, "signing.key"))
	require.NoError(t, err)
	latest.Root[0]++
	first.Checkpoint, err = latest.Sign(keys)
	require.NoError(t, err)
	require.Contains(t, a.verify(exitDifferent, with(first, second), "--proof", "-"), "does not extend")
}

// mutateFlowProof requires that a changed proof fails, or shows nothing but what the original shows.
func mutateFlowProof(t *testing.T, a *audited, text string) {
	t.Helper()
	keys, err := evidence.Trust(clitest.ReadFile(t, a.key))
	require.NoError(t, err)
	verify := func(text []byte) (v evidence.VerifiedFlow, err error) {
		proof, err := evidence.ParseFlowProof(text)
		if err != nil {
			return v, err
		}
		return proof.Verify(keys, nil)
	}
	var compact bytes.Buffer
	require.NoError(t, json.Compact(&compact, []byte(text)))
	original, err := verify(compact.Bytes())
	require.NoError(t, err)
	refused, sample := 0, sampler()
	for mutation, mutant := range mutations(compact.Bytes(), "", 7) {
		if !sample(mutation) && !strings.Contains(mutation, ".data") && strings.Count(mutation, ".") > 2 {
			continue
		}
		v, err := verify(mutant)
		if err != nil {
			refused++
			continue
		}
		require.Subset(t, original.Messages, v.Messages, mutation)
	}
	require.Greater(t, refused, 100)
}

// This test sets environment variables, so it cannot run in parallel.
func TestExecCausesWhatItsCommandPublishes_Long(t *testing.T) {
	a := newAudited(t, "")
	a.Sendf("PUT /v1/channels/effects", `{}`)
	inherited := func(flags ...string) {
		args := append([]string{"consume", "orders", "-n", "1", "--exec", `printf %s "$` + autoCauseVariable + `"`}, flags...)
		t.Setenv(autoCauseVariable, a.Exits(0, "", args...).Out)
	}
	causes := func(stdin string, args ...string) string {
		a.Exits(0, stdin, args...)
		return api.FormatCauses(a.Take("effects").CausedBy)
	}
	inherited()
	require.Equal(t, a.correction, causes("1", "publish", "effects"))
	require.Equal(t, a.correction, causes("1", "publish", "effects", "--lines"))
	require.Equal(t, a.correction, causes(` {"payload":{"causedBy":1}}`, "publish", "effects", "--ndjson"))
	require.Equal(t, a.bob, causes(`{"payload":1,"causedBy":[`+a.bob+`]}`, "publish", "effects", "--ndjson"))
	require.Equal(t, a.correction, causes(`{"publish":[{"channel":"effects","messages":[{"payload":1}]}]}`, "transact", "-"))
	require.Equal(t, a.bob, causes("1", "publish", "effects", "--caused-by", a.bob))
	require.Empty(t, causes("1", "publish", "effects", "--caused-by", "none"))

	elsewhere := clitest.Command(t.Context(), "1", "publish", "effects", "--url", strings.Replace(a.URL, "127.0.0.1", "localhost", 1))
	require.Zero(t, elsewhere.Code, elsewhere.Errs)
	require.Empty(t, a.Take("effects").CausedBy)

	// The handled message turns out to be of another log: the URL has moved, or the script names it at another broker.
	const other = "0123456789abcdef"
	t.Setenv("LEAT_MESSAGE_ID", a.correction)
	t.Setenv("LEAT_LOG_ID", other)
	foreign := func(stdin string, args ...string) string {
		a.Exits(0, stdin, args...)
		d := a.Take("effects")
		require.Empty(t, d.CausedBy, args)
		return fmt.Sprint(domain.ForeignCausesIn(d.Headers))
	}
	require.Equal(t, a.correction+"@"+other, foreign("1", "publish", "effects"))
	require.Equal(t, a.correction+"@"+other, foreign("1", "publish", "effects", "--lines", "--caused-by", a.correction))
	require.Equal(t, a.correction+"@"+other, foreign(`{"publish":[{"channel":"effects","messages":[{"payload":1}]}]}`, "transact", "-"))
	require.Equal(t, "1,2@"+other, foreign("1", "publish", "effects", "--caused-by", "1,2@"+other))
	a.Publishf("orders", `{"payload":1}`)
	own := a.Exits(0, "", "consume", "orders", "-n", "1", "--exec", `printf %s "$LEAT_LOG_ID"`).Out
	require.Equal(t, a.bob, causes("1", "publish", "effects", "--caused-by", a.bob+"@"+own))
	a.Exits(exitUsage, "1", "publish", "effects", "--caused-by", "1@production")
	a.Exits(exitUsage, "1", "publish", "effects", "--caused-by", "1@"+other, "--caused-by", "2")

	a.Publishf("orders", `{"payload":1}`)
	inherited("--no-auto-cause")
	require.Empty(t, causes("1", "publish", "effects"))
}
