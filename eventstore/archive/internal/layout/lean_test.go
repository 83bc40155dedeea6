package layout

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

const entryPositions = 100_000

// wholeEntry returns the entry of a file that begins after a position, with some transactions.
func wholeEntry(after domain.Position, transactions int) File {
	f := File{Format: codec.NDJSON, From: after + 1, To: after + entryPositions}
	spans := make([]string, transactions)
	for i := range spans {
		spans[i] = fmt.Sprintf("[%d,%d)", int(f.From)+10*i, int(f.From)+10*i+3)
	}
	f.Transactions = "{" + strings.Join(spans, ",") + "}"
	f.rewrite()
	return f
}

// rewrite changes an entry as a new version of its file does.
func (f *File) rewrite() {
	f.Erased++
	f.Name = f.WantedName()
	f.SHA256 = sha256.Sum256([]byte(f.Name))
	f.Index = base64.StdEncoding.EncodeToString(f.Bind(&index.Keys{Earliest: int64(f.From), Latest: int64(f.Erased)}))
}

// storedEntries decodes the manifest and its parts as any JSON reader would.
func storedEntries(t require.TestingT, dir storage.Store) (all []File) {
	decode := func(name string, into any) {
		text, err := dir.ReadFile(name)
		require.NoError(t, err)
		require.NoError(t, json.Unmarshal(text, into))
	}
	var stored storedManifest
	decode(ManifestName, &stored)
	for _, p := range stored.Parts {
		var files []File
		decode(p.Name, &files)
		all = append(all, files...)
	}
	return append(all, stored.Files...)
}

func TestNoSaveLosesTransactions(t *testing.T) {
	t.Parallel()
	dir, err := storage.At(t.Context(), t.TempDir())
	require.NoError(t, err)
	m := NewRepairableListing().Manifest()
	m.Folds = true
	var want []File
	check := func(err error) {
		t.Helper()
		require.NoError(t, err)
		require.Equal(t, want, storedEntries(t, dir))
		read, err := ReadManifest(dir)
		require.NoError(t, err)
		require.Equal(t, read.Files, m.Files)
		require.Equal(t, read.Fingerprint(), m.Fingerprint())
		require.Equal(t, m.Fingerprint(), m.Stored().Fingerprint())
		require.Equal(t, m.End(), m.Stored().End())
		require.Equal(t, slices.ContainsFunc(want, func(f File) bool { return f.Receipt != "" }), m.Stored().HasReceipts())
		for i := range m.Files {
			require.Empty(t, m.Files[i].Transactions+m.Files[i].Index)
			require.Equal(t, want[i].ReadSummary(), m.Files[i].ReadSummary())
		}
	}
	for len(m.Parts) < 2 || len(m.Stored().newest) < 2 {
		want = append(want, wholeEntry(m.Last(), 6000))
		m.Files = append(m.Files, want[len(want)-1])
		check(m.SaveEnd(dir))
	}
	for _, i := range []int{1, len(want) - 1} { // in a part, and in manifest.json
		want[i].Receipt = "changed in place"
		m.Files[i].Receipt = want[i].Receipt
		check(m.Save(dir))

		before := m.Fingerprint()
		want[i].rewrite()
		m.Files[i].rewrite()
		m.Files[i].Transactions = "{}" // as a restored log reports them
		check(m.SaveEntries(dir, i))
		require.NotEqual(t, before, m.Fingerprint())

		want[i].Receipt = ""
		m.Files[i] = want[i]
		m.Files[i].Transactions = "" // an entry that was made from nothing
		check(m.Save(dir))
	}

	// A broker has its own copy of a lost part. Any other writer fails.
	other, err := ReadManifest(dir)
	require.NoError(t, err)
	lost := m.Parts[0].Name
	require.NoError(t, os.Truncate(dir.Path(lost), 100))
	require.ErrorContains(t, other.RepairPart(dir, lost), lost)
	check(m.RepairPart(dir, lost))
	require.NoError(t, dir.Remove(m.Parts[1].Name))
	i := m.Parts[0].Files
	want[i].rewrite()
	m.Files[i].rewrite()
	check(m.SaveEntries(dir, i))

	// The summary of a file does not outlive it.
	want[0].SHA256[0]++
	want[0].Index = ""
	m.Files[0].SHA256 = want[0].SHA256
	require.NoError(t, m.Save(dir))
	require.Equal(t, want, storedEntries(t, dir))
}

func TestListingsShareWhatTheBrokerHasSaved(t *testing.T) {
	t.Parallel()
	dir, err := storage.At(t.Context(), t.TempDir())
	require.NoError(t, err)
	l := NewRepairableListing()
	m := l.Manifest()
	m.Files = append(m.Files, wholeEntry(0, 1))
	require.NoError(t, m.SaveEnd(dir))
	next, err := l.Refresh(dir)
	require.NoError(t, err)
	require.Same(t, m.Stored(), next)

	other, err := ReadManifest(dir)
	require.NoError(t, err)
	other.Files = append(other.Files, wholeEntry(other.Last(), 1))
	require.NoError(t, other.SaveEnd(dir))
	next, err = l.Refresh(dir)
	require.NoError(t, err)
	require.Equal(t, other.Last(), next.Last())
}

func TestTransactionsAt(t *testing.T) {
	t.Parallel()
	dir, err := storage.At(t.Context(), t.TempDir())
	require.NoError(t, err)
	long, large, unknown := wholeEntry(0, 0), wholeEntry(entryPositions, 9000), wholeEntry(2*entryPositions, 0)
	long.Transactions = fmt.Sprintf("{[1,2),[9,%d)}", unknown.From+5)
	large.Receipt = strings.Repeat("-", partThresholdBytes)
	unknown.Transactions = ""
	m := Manifest{Format: manifestFormat, Folds: true, Files: []File{long, large}}
	require.NoError(t, m.SaveEnd(dir))
	m.Files = append(m.Files, unknown)
	require.NoError(t, m.SaveEnd(dir))
	require.Len(t, m.Parts, 1)
	l := m.Stored()
	m.Files[0].rewrite()
	require.NoError(t, m.Save(dir)) // replaces the part under the reader

	for p, want := range map[domain.Position][]string{
		1:                {long.Transactions},
		large.To:         {long.Transactions, large.Transactions},
		unknown.From:     {long.Transactions},
		unknown.From + 6: nil,
	} {
		got, known, err := l.TransactionsAt(dir, p)
		require.NoError(t, err)
		require.Equal(t, want, got, p)
		require.Equal(t, p < unknown.From, known, p)
	}
	require.NoError(t, dir.Remove(m.Parts[0].Name))
	_, _, err = m.Stored().TransactionsAt(dir, 1)
	require.ErrorContains(t, err, m.Parts[0].Name)
}

func TestSpareGivesBackAnyText(t *testing.T) {
	t.Parallel()
	text := rapid.OneOf(rapid.StringMatching(`\{(\[[0-9]{1,20},[0-9]{1,20}\),?){0,4}\}?`), rapid.StringMatching(`[{}\[),0-9 -]{0,12}`), rapid.String())
	rapid.Check(t, func(t *rapid.T) {
		texts := rapid.SliceOf(text).Draw(t, "texts")
		var packed []byte
		for _, text := range texts {
			packed = packText(packed, text)
		}
		for _, want := range texts {
			var got string
			got, packed = unpackText(packed)
			require.Equal(t, want, got)
		}
	})

	s := &spare{inMemory: maxSpareMemory}
	for _, f := range []File{wholeEntry(0, 1000), wholeEntry(entryPositions, 999)} {
		content := s.newContent(&Part{}, []File{f}, lean([]File{f}))
		require.Nil(t, content.spared.packed, "it is in the file")
		require.Less(t, content.spared.size, int64(3000))
		got, err := s.recover(content)
		require.NoError(t, err)
		require.Equal(t, []File{f}, complete(got, nil))
	}
}
