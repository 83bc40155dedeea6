package cli

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/archive/archivetest"
	"leat/eventstore/domain"
	"leat/eventstore/evidence"
	"leat/migrations/dbtest"
)

// unnoticed lists the mutations that may pass verification, keyed by the limitation in the manual that documents them.
var unnoticed = map[string]*regexp.Regexp{
	"A proof may leave out events": regexp.MustCompile(`^proof: (drop \.events\[\d+\]|add \.truncated)$`),
	"The spelling of a value": regexp.MustCompile(`^(proof: drop \.events(\[0\]\.index|\[\d+\]\.event\.(messageIds|priority))` +
		`|archive: drop message\.published\.(contentType|priority|headers|payloadBase64)` +
		`|tree: drop \.segments\[0\]\.first|manifest: drop \.(format|files\[0\]\.previous))$`),
	"Bookkeeping that is not about events": regexp.MustCompile(`^(manifest: \w+ \.(erased|id|owner(\.\w+)?|files\[\d+\]\.(bytes|format|seal|erased|transactions|tree|index|filter|added)|added)` +
		`|tree: \w+ \.(added|seals.*|segments\[\d+\]\.(added|from|to|channels.*|checkpoint|rewrites\[\d+\]\.added))` +
		`|tree: (change .*\.salts|(repeat|swap) .*\.rewrites\[\d+\])` + // a changed hash salt goes unnoticed if its field is absent
		`|log: \w+ tree_segments\.(checkpoint|channels)|log: change tree_segments\.resealed)$`),
}

// verdicts counts tampering attempts, and fails the test if one passes verification without being a documented
// limitation.
type verdicts struct {
	t     *testing.T
	tried int
}

func (v *verdicts) judge(mutation string, passed bool) {
	v.tried++
	admitted := slices.ContainsFunc(slices.Collect(maps.Values(unnoticed)), func(r *regexp.Regexp) bool { return r.MatchString(mutation) })
	assert.True(v.t, !passed || admitted, "%s passes the verification", mutation)
}

// Any tampering with a log, an archive or a proof must fail verification, unless docs/guides/audit.md lists it as a
// known limitation.
func TestEvidenceUnderMutation_Long(t *testing.T) {
	t.Parallel()
	manual := clitest.ReadFile(t, "../../../../docs/guides/audit.md")
	for entry := range unnoticed {
		require.Contains(t, manual, "\n- "+entry)
	}
	a := newAudited(t, `,"dedupId":"order-%[1]d","ttl":"1h"`)
	a.Leat("erase", "--id", a.bob, "--yes")
	dir := filepath.Join(a.dir, "archive")
	a.Leat("archive", "--to", dir)
	proofs := []string{a.proof(a.correction).Out, a.proof(a.bob).Out}
	require.Zero(t, a.Interrupt())
	keys, err := evidence.Trust(clitest.ReadFile(t, a.key))
	require.NoError(t, err)
	older, err := evidence.ParseCheckpoint(clitest.ReadFile(t, a.older))
	require.NoError(t, err)

	for name, mutate := range map[string]func(*verdicts){
		"proof":   func(v *verdicts) { mutateProofs(v, proofs, trustAnchors{keys, &older}) },
		"archive": func(v *verdicts) { mutateArchive(v, dir, trustAnchors{keys, &older}) },
		"log":     func(v *verdicts) { mutateLog(v, a, trustAnchors{keys, &older}) },
	} {
		t.Run(name, func(t *testing.T) {
			v := &verdicts{t: t}
			mutate(v)
			t.Logf("%d mutations", v.tried)
			require.Greater(t, v.tried, 50)
		})
	}
}

// mutations yields a JSON value with each of its parts changed, dropped, added or swapped, down to some depth. The other
// parts keep their bytes.
func mutations(value json.RawMessage, path string, depth int) iter.Seq2[string, json.RawMessage] {
	return func(yield func(string, json.RawMessage) bool) {
		names, parts, nested := splitJSON(value)
		if !nested || depth == 0 {
			yield("change "+path, changed(value))
			return
		}
		emit := func(mutation string, names []string, parts []json.RawMessage) {
			if mutant := joinJSON(value[0], names, parts); !bytes.Equal(mutant, value) {
				yield(mutation, mutant)
			}
		}
		for i, part := range parts {
			at, swapped := path+names[i], slices.Clone(parts)
			for mutation, mutant := range mutations(part, at, depth-1) {
				emit(mutation, names, slices.Replace(slices.Clone(parts), i, i+1, mutant))
			}
			emit("drop "+at, slices.Delete(slices.Clone(names), i, i+1), slices.Delete(slices.Clone(parts), i, i+1))
			emit("repeat "+at, slices.Insert(slices.Clone(names), i, names[i]), slices.Insert(slices.Clone(parts), i, part))
			if next := (i + 1) % len(parts); !bytes.Equal(part, parts[next]) {
				swapped[i], swapped[next] = parts[next], part
				emit("swap "+at, names, swapped)
			}
		}
		if value[0] == '{' {
			emit("add "+path+".added", append(names, ".added"), append(parts, []byte(`"by a forger"`)))
		}
	}
}

// splitJSON returns the members of an object as ".name", or the items of an array as "[index]".
func splitJSON(value json.RawMessage) (names []string, parts []json.RawMessage, nested bool) {
	var members map[string]json.RawMessage
	if value[0] == '{' && json.Unmarshal(value, &members) == nil {
		for _, name := range slices.Sorted(maps.Keys(members)) {
			names, parts = append(names, "."+name), append(parts, members[name])
		}
		return names, parts, true
	}
	nested = value[0] == '[' && json.Unmarshal(value, &parts) == nil
	for i := range parts {
		names = append(names, fmt.Sprintf("[%d]", i))
	}
	return names, parts, nested
}

func joinJSON(open byte, names []string, parts []json.RawMessage) json.RawMessage {
	items := make([]string, len(parts))
	for i, part := range parts {
		if items[i] = string(part); open == '{' {
			items[i] = fmt.Sprintf("%q:%s", names[i][1:], part)
		}
	}
	return fmt.Appendf(nil, "%c%s%c", open, strings.Join(items, ","), open+2)
}

// changed returns a similar value of the same type: times, digests and base64 stay well-formed.
func changed(value json.RawMessage) json.RawMessage {
	text := string(value)
	if other, ok := map[string]string{"true": "false", "false": "true", "null": "1", `""`: `"AAAA"`, "{}": `{"a":1}`, "[]": "[1]"}[text]; ok {
		return []byte(other)
	}
	i := strings.IndexFunc(text, func(r rune) bool { return !strings.ContainsRune(`{["`, r) })
	if text[0] != '"' && strings.ContainsAny(text, "0123456789") {
		i = strings.LastIndexAny(text, "0123456789")
	}
	return []byte(text[:i] + map[bool]string{true: "2", false: "1"}[text[i] == '1'] + text[i+1:])
}

// sampler returns a filter that accepts only the first of the mutations that differ just in array indexes. In full test
// runs, it accepts all.
func sampler() func(mutation string) bool {
	seen, indexes := map[string]int{}, regexp.MustCompile(`\[\d+\]`)
	return func(mutation string) bool {
		alike := indexes.ReplaceAllString(mutation, "")
		seen[alike]++
		return seen[alike] <= dbtest.Rounds(1, 1<<20)
	}
}

func mutateProofs(v *verdicts, proofs []string, auditor trustAnchors) {
	passes := func(text []byte) bool {
		proof, err := evidence.ParseProof(text)
		if err == nil {
			_, err = proof.Verify(auditor.publicKeys, auditor.olderCheckpoint)
		}
		return err == nil
	}
	for _, text := range proofs {
		var compact bytes.Buffer
		require.NoError(v.t, json.Compact(&compact, []byte(text)))
		names, parts, _ := splitJSON(compact.Bytes())
		require.True(v.t, passes(joinJSON('{', names, parts)))
		v.judge("proof: add .truncated", passes(joinJSON('{', append(names, ".truncated"), append(parts, []byte("true")))))
		events, sample := clitest.Decode[evidence.Proof](v.t, compact.Bytes()).Events, sampler()
		for mutation, mutant := range mutations(compact.Bytes(), "", 5) {
			var event int
			_, _ = fmt.Sscanf(mutation[strings.Index(mutation, " ")+1:], ".events[%d]", &event) // stays 0 for a mutation outside .events
			if sample(events[event].Event.Kind + mutation) {
				v.judge("proof: "+mutation, passes(mutant))
			}
		}
	}
}

// mutateArchive tampers with a single-file archive in many ways, and checks whether verification notices. It updates
// the manifest to match each altered file.
func mutateArchive(v *verdicts, dir string, auditor trustAnchors) {
	t := v.t
	manifest, err := archivetest.Manifest(dir)
	require.NoError(t, err)
	require.Len(t, manifest.Files, 1)
	name := manifest.Files[0].Name
	unpack := func(name string) []byte {
		text, err := zstd.DecodeTo(nil, []byte(clitest.ReadFile(t, filepath.Join(dir, name))))
		require.NoError(t, err)
		return bytes.TrimSpace(text)
	}
	passes := func(name string, content []byte) bool {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
		_, err := archive.Verify(t.Context(), archive.VerifyConfig{Dir: dir, Keys: auditor.publicKeys, Checkpoint: auditor.olderCheckpoint})
		return err == nil
	}
	var fitting []byte
	withLines := func(lines ...[][]byte) bool {
		packed := zstd.EncodeTo(nil, append(bytes.Join(slices.Concat(lines...), []byte("\n")), '\n'))
		f := &manifest.Files[0]
		f.SHA256, f.Size, f.Events = sha256.Sum256(packed), int64(len(packed)), int64(len(slices.Concat(lines...)))
		fitting, err = json.Marshal(manifest)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), packed, 0o600))
		return passes("manifest.json", fitting)
	}
	lines, sample := bytes.Split(unpack(name), []byte("\n")), sampler()
	for i, line := range lines {
		before, after, kind := lines[:i], lines[i+1:], clitest.Decode[struct{ Kind string }](t, line).Kind
		names, parts, _ := splitJSON(line)
		require.True(t, withLines(before, [][]byte{joinJSON('{', names, parts)}, after), "the order of members does not matter")
		v.judge("archive: drop "+kind, withLines(before, after))
		v.judge("archive: repeat "+kind, withLines(before, [][]byte{line, line}, after))
		v.judge("archive: swap "+kind, len(after) > 0 && withLines(before, after[:1], [][]byte{line}, after[1:]))
		for mutation, mutant := range mutations(line, kind, 1) {
			if sample(mutation) {
				v.judge("archive: "+mutation, withLines(before, [][]byte{mutant}, after))
			}
		}
		for member, value := range map[string]string{
			".payload": `1`, ".contentType": `"application/json"`, ".headers": `{"a": 1}`, ".routingKey": `"k"`, ".data": `{"a": 1}`, ".channel": `"orders"`,
			".offset": `0`, ".priority": `1`, ".delivery": `1`, ".dueAt": `"2026-01-01T00:00:00Z"`, ".messageRanges": `[[1,2]]`, ".originMessageIds": `[1]`,
		} {
			if mutation := "archive: add " + kind + member; !slices.Contains(names, member) && sample(mutation) {
				v.judge(mutation, withLines(before, [][]byte{joinJSON('{', append(names, member), append(parts, []byte(value)))}, after))
			}
		}
		finer := regexp.MustCompile(`("at":"[^".]+)(\.\d+)?Z`).ReplaceAllFunc(line, func(at []byte) []byte {
			whole, fraction, _ := strings.Cut(strings.TrimSuffix(string(at), "Z"), ".")
			return fmt.Appendf(nil, "%s.%s001Z", whole, (fraction + "000000")[:6])
		})
		v.judge("archive: add a nanosecond to "+kind, withLines(before, [][]byte{finer}, after))
	}
	require.True(t, withLines(lines))
	tree := unpack(name + ".tree")
	for mutation, mutant := range mutations(tree, "", 5) {
		if !strings.HasPrefix(mutation, "repeat") || strings.HasSuffix(mutation, "]") { // skip mutations that duplicate a JSON member: they are harmless in these files
			v.judge("tree: "+mutation, sample(mutation) && passes(name+".tree", zstd.EncodeTo(nil, mutant)))
		}
	}
	require.True(t, passes(name+".tree", zstd.EncodeTo(nil, tree)))
	for mutation, mutant := range mutations(fitting, "", 3) {
		if !strings.HasPrefix(mutation, "repeat") || strings.HasSuffix(mutation, "]") {
			v.judge("manifest: "+mutation, passes("manifest.json", mutant))
		}
	}
}

// changedSQL maps each column type to an SQL expression that alters a value of that type. $ is a placeholder for the
// column name.
var changedSQL = map[string]string{
	"int8": "coalesce($ + 1, 1)", "int4": "coalesce($ + 1, 1)", "int2": "coalesce($ + 1, 1)", "timestamptz": "coalesce($ + interval '1 us', now())",
	"text": "coalesce(overlay($ placing '!' from 1), '!')", "bytea": "coalesce(set_byte(nullif($, ''), length($) - 1, get_byte(nullif($, ''), length($) - 1) # 1), 'x')",
	"jsonb": `coalesce($, '{}') || '{"1": "added"}'`, "_int8": "coalesce($[2:] || 1::bigint, '{}')", "int8multirange": "coalesce($, '{}') + '{[1,2)}'",
	"event_kind": "'link.deleted'",
}

// mutateLog tampers with the rows of the log and its Merkle tree, as the database owner could, and checks whether
// verification notices.
func mutateLog(v *verdicts, a *audited, auditor trustAnchors) {
	t, ctx, store := v.t, v.t.Context(), eventstore.New(a.pool)
	passes := func() bool {
		last, err := store.Checkpoint(ctx, auditor.olderCheckpoint.Size)
		signed, untrusted := auditor.publicKeys.Open(last.Text)
		digest, missing := domain.ParseDigest(last.Digest)
		if err != nil || untrusted != nil || missing != nil || signed.Extends(*auditor.olderCheckpoint, last.Consistency) != nil {
			return false
		}
		page, err := store.VerifyChain(ctx, domain.ChainPoint{}, &digest)
		return err == nil && page.Met && len(page.Faults) == 0
	}
	value := func(sql string) (text string) {
		require.NoError(t, a.pool.QueryRow(ctx, sql).Scan(&text))
		return text
	}
	run := func(sql string) (changed bool) {
		_, err := a.pool.Exec(ctx, `set local session_replication_role = replica; `+sql)
		return err == nil // a constraint may reject the mutation
	}
	require.True(t, passes())
	for table, key := range map[string]string{"events": "position", "tree_segments": "last_position"} {
		require.True(t, run(fmt.Sprintf(`create table public.%[1]s as table leat.%[1]s`, table)))
		try := func(mutation, sql string) {
			if run(sql) && value(fmt.Sprintf(`select count(*)::text from ((table leat.%[1]s except table public.%[1]s) union all (table public.%[1]s except table leat.%[1]s)) d`, table)) != "0" {
				v.judge("log: "+mutation, passes())
				require.True(t, run(fmt.Sprintf(`delete from leat.%[1]s; insert into leat.%[1]s table public.%[1]s`, table)))
			}
		}
		// Mutate only rows that the signed checkpoint covers. That excludes the event that records the last sealing.
		rows := strings.Fields(value(fmt.Sprintf(`select string_agg(%[2]s::text, ' ' order by %[2]s) from leat.%[1]s
			where %[2]s <= (select max(last_position) from leat.tree_segments)`, table, key)))
		columns := strings.Fields(value(fmt.Sprintf(`select string_agg(attname || ':' || typname, ' ' order by attnum)
			from pg_attribute join pg_type y on y.oid = atttypid where attrelid = 'leat.%s'::regclass and attnum > 0 and not attisdropped`, table)))
		for i, row := range rows {
			where, next := fmt.Sprintf(" where %s = %s", key, row), rows[(i+1)%len(rows)]
			try("drop a row of "+table, "delete from leat."+table+where)
			for n, column := range columns {
				name, kind, _ := strings.Cut(column, ":")
				if table == "events" && (i+n)%dbtest.Rounds(len(rows)/2, 1) != 0 { // short runs mutate each column in only two events
					continue
				}
				require.Contains(t, changedSQL, kind)
				set := fmt.Sprintf("update leat.%s set %s = ", table, name)
				try("change "+table+"."+name, set+strings.ReplaceAll(changedSQL[kind], "$", name)+where)
				try("drop "+table+"."+name, set+"null"+where)
				try("swap "+table+"."+name, fmt.Sprintf("%s(select o.%s from public.%s o where o.%s = %s + %s - %[3]s_.%[4]s) where %[4]s in (%[5]s, %[6]s)",
					strings.Replace(set, " set", " "+table+"_ set", 1), name, table, key, row, next))
			}
		}
		if table == "events" { // insert a forged event at a copy's message id, which is an unused log position
			try("add an event", `insert into leat.events (position, kind) select max(message_ids[1]), 'link.deleted' from leat.events where kind = 'message.copied'`)
		}
	}
	require.True(t, passes())
}
