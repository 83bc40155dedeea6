package system

import (
	"bytes"
	"crypto/sha256"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/archive/archivetest"
	"leat/migrations/dbtest"
)

// offline runs a command without a broker, and returns all its output.
func offline(t *testing.T, code int, args ...string) string {
	t.Helper()
	got := command(t.Context(), "", args...)
	require.Equal(t, code, got.Code, got.Out+got.Errs)
	return got.Out + got.Errs
}

func fileWith(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// A new installation signs without any setting, and an auditor needs only the proof and the public key.
func TestProofOfNewInstallation(t *testing.T) {
	t.Parallel()
	data := clitest.DataFolder(t)
	broker := serveProcess(t, "--data", data)
	key := strings.TrimSpace(broker.Leat("log", "key"))
	for _, args := range []string{
		"channel declare orders", "channel declare billing", "link declare orders billing", `publish orders {"card":"other"}`, `publish orders {"amount":100}`,
	} {
		broker.Leat(strings.Fields(args)...)
	}
	id := messageOf(broker, `"amount":100`)
	older := fileWith(t, broker.Leat("log", "checkpoint"))
	broker.Leat("purge", "billing", "--yes")

	text := broker.Leat("trace", id, "--proof", "--checkpoint", older)
	require.NotContains(t, text, "other")
	proof := fileWith(t, text)
	require.Regexp(t, `(?s)is valid.*only grown.*channel.declared +orders.*channel.declared +billing.*message.published.*message.copied.*message.purged`,
		offline(t, exitOK, "verify", "--proof", proof, "--key", key, "--checkpoint", older))
	require.Contains(t, offline(t, exitOK, "verify", "--proof", proof, "--key", fileWith(t, key+"\r\n"), "-o", "json"), `{"amount":100}`)
	require.Contains(t, broker.Leat("verify", "--chain", "--key", key, "--checkpoint", older), "only grown")

	origin, _, _ := strings.Cut(clitest.ReadFile(t, older), "\n")
	named := broker.Leat("log", "key", "--origin")
	require.Regexp(t, `^`+origin+`\+\S+\n$`, named)
	require.NotContains(t, key, origin)
	offline(t, exitOK, "verify", "--proof", proof, "--key", named)

	forged := fileWith(t, strings.Replace(text, ":100}", ":900}", 1))
	require.Contains(t, offline(t, exitDifferent, "verify", "--proof", forged, "--key", key), "differs from what was sealed")
	offline(t, exitDifferent, "verify", "--proof", fileWith(t, text[:len(text)/2]), "--key", key)
	offline(t, exitUsage, "verify", "--proof", proof)
	private := filepath.Join(data, "signing.key")
	require.Contains(t, offline(t, exitUsage, "verify", "--proof", proof, "--key", private), "private key")

	newKey, _, _ := strings.Cut(offline(t, exitOK, "signing-key", "rotate", private), "\n")
	offline(t, exitDifferent, "verify", "--proof", proof, "--key", newKey)
	broker.Leat("trace", id, "--proof", proof)
	offline(t, exitOK, "verify", "--proof", proof, "--key", key)
	offline(t, exitOK, "signing-key", "retire", private)
	broker.Leat("trace", id, "--proof", proof)
	offline(t, exitOK, "verify", "--proof", proof, "--key", newKey)
	offline(t, exitDifferent, "verify", "--proof", proof, "--key", key)
}

func TestProofWithoutKey(t *testing.T) {
	t.Parallel()
	broker, dir, _ := archived(t, "ndjson", "parquet")
	require.Contains(t, broker.Exits(exitNothing, "", "trace", messageOf(broker, "4711"), "--proof").Errs, "leat signing-key create")
	require.Contains(t, command(t.Context(), "", "doctor", "--url", broker.URL).Out, "leat signing-key create")
	require.Contains(t, offline(t, exitOK, "verify", "--archive", dir), "no signature was checked")
}

// forgeArchive copies an archive, changes the lines of its first file, and makes the manifest fit.
func forgeArchive(t *testing.T, from string, change func([]byte) []byte) (dir, file string) {
	t.Helper()
	dir = t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS(from)))
	m, err := archivetest.Manifest(dir)
	require.NoError(t, err)
	f := &m.Files[0]
	packed, err := os.ReadFile(filepath.Join(dir, f.Name))
	require.NoError(t, err)
	lines, err := zstd.DecodeTo(nil, packed)
	require.NoError(t, err)
	changed := change(bytes.Clone(lines))
	require.NotEqual(t, lines, changed)
	packed = zstd.EncodeTo(nil, changed)
	require.NoError(t, os.WriteFile(filepath.Join(dir, f.Name), packed, 0o600))
	f.SHA256, f.Size, f.Events = sha256.Sum256(packed), int64(len(packed)), int64(bytes.Count(changed, []byte("\n")))
	saveManifest(t, dir, m)
	return dir, f.Name
}

func replacing(from, to string) func([]byte) []byte {
	return func(lines []byte) []byte { return bytes.Replace(lines, []byte(from), []byte(to), 1) }
}

func TestVerifyArchive(t *testing.T) {
	t.Parallel()
	private, dir := filepath.Join(t.TempDir(), "signing.key"), filepath.Join(t.TempDir(), "archive")
	key := fileWith(t, offline(t, exitOK, "signing-key", "create", private, "--name", "leat.example.com"))
	require.Contains(t, offline(t, exitFailed, "signing-key", "create", private), "exists")
	_, database := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", database, "--signing-key", private, "--seal", "0")
	broker.Leat("channel", "declare", "orders")
	var checkpoints []string
	for _, format := range []string{"ndjson", "parquet"} {
		broker.Leat("publish", "orders", `{"amount":100}`, "--key", format)
		broker.Leat("publish", "orders", `{"name":"Ada `+format+`"}`, "--key", "ada")
		broker.Leat("archive", "--to", dir, "--format", format)
		checkpoints = append(checkpoints, fileWith(t, broker.Leat("log", "checkpoint")))
	}
	for _, checkpoint := range checkpoints {
		require.Contains(t, offline(t, exitOK, "verify", "--archive", dir, "--key", key, "--checkpoint", checkpoint), "only grown")
	}
	for _, change := range []func([]byte) []byte{
		replacing("100}", "900}"), replacing(`"channel":"orders"`, `"channel":"refund"`), replacing(`"routingKey":"ada"`, `"routingKey":"bob"`),
		func(lines []byte) []byte { return lines[bytes.IndexByte(lines, '\n')+1:] },
	} {
		forged, file := forgeArchive(t, dir, change)
		require.Contains(t, offline(t, exitDifferent, "verify", "--archive", forged), file)
	}
	other := offline(t, exitOK, "signing-key", "create", private+"2")
	offline(t, exitDifferent, "verify", "--archive", dir, "--key", other)

	short := t.TempDir()
	require.NoError(t, os.CopyFS(short, os.DirFS(dir)))
	m, err := archivetest.Manifest(short)
	require.NoError(t, err)
	m.Files = m.Files[:1]
	saveManifest(t, short, m)
	require.Contains(t, offline(t, exitDifferent, "verify", "--archive", short, "--checkpoint", checkpoints[1]), "files were removed")

	broker.Leat("erase", "--key", "ada", "--yes")
	broker.Leat("archive", "--to", dir)
	require.NotContains(t, broker.Leat("log", "--archive", dir), "Ada")
	require.Contains(t, offline(t, exitOK, "verify", "--archive", dir, "--key", key, "--checkpoint", checkpoints[1]), "erasures have rewritten")

	url, _ := restoreArchive(t, dir)
	restored := serveProcess(t, "--database-url", url, "--signing-key", private)
	restored.Leat("log", "seal")
	origin, _, _ := strings.Cut(clitest.ReadFile(t, checkpoints[0]), "\n")
	require.Contains(t, restored.Leat("verify", "--chain", "--key", key, "--checkpoint", checkpoints[1]), "restored from: "+origin)
	offline(t, exitOK, "verify", "--key", key, "--proof", fileWith(t, restored.Leat("trace", "3", "--proof")))
}

// After an upgrade, archives of earlier releases still verify against those releases' seals (log hashes), and the
// Merkle tree continues from those seals.
func TestUpgradeAndVerifyArchive(t *testing.T) {
	t.Parallel()
	forEachFormat(t, func(t *testing.T, program string) {
		t.Helper()
		data, dir := clitest.DataFolder(t), filepath.Join(t.TempDir(), "archive")
		old := serveRelease(t, program, "--data", data)
		old.Sendf("PUT /v1/channels/orders", `{}`)
		old.Publishf("orders", `{"payload":{"amount":100}}`)
		old.cli("archive", "--to", dir)
		old.Stop(os.Interrupt)
		check := func(args ...string) {
			offline(t, exitOK, append([]string{"verify", "--archive", dir}, args...)...)
			forged, file := forgeArchive(t, dir, replacing("100}", "900}"))
			require.Contains(t, offline(t, exitDifferent, "verify", "--archive", forged), file)
		}
		check()

		// Releases since 1.2.0 create a signing key in a new data folder. If the old release did, its signatures must
		// still verify after the upgrade.
		file := filepath.Join(data, "signing.key")
		_, err := os.Stat(file)
		signed := err == nil
		if !signed {
			offline(t, exitOK, "signing-key", "create", file)
		}
		key := offline(t, exitOK, "signing-key", "show", file)
		broker := serveProcess(t, "--data", data)
		if signed {
			check("--key", key)
			offline(t, exitOK, "verify", "--key", key, "--proof", fileWith(t, broker.Leat("trace", messageOf(broker, `"amount":100`), "--proof")))
		}
		broker.Leat("publish", "orders", `{"amount":200}`)
		broker.Leat("archive", "--to", dir)
		check("--key", key)
		offline(t, exitOK, "verify", "--key", key, "--proof", fileWith(t, broker.Leat("trace", messageOf(broker, `"amount":200`), "--proof")))
		url, _ := restoreArchive(t, dir)
		offline(t, exitOK, "verify", "--database-url", url, "--key", key)
	})
}
