package layout

import (
	"encoding/json"
	"maps"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
)

// meter counts the bytes of manifests and parts that are read and written.
type meter struct {
	storage.Store
	bytes int
}

func (m *meter) ReadFile(name string) ([]byte, error) {
	data, err := m.Store.ReadFile(name)
	m.bytes += len(data)
	return data, err
}

func (m *meter) Load(name string, _ storage.Version) ([]byte, storage.Version, error) {
	data, err := m.ReadFile(name)
	return data, "", err
}

func (m *meter) Swap(name string, data []byte, old storage.Version) (storage.Version, error) {
	m.bytes += len(data)
	return m.Store.Swap(name, data, old)
}

func TestManifestInParts(t *testing.T) {
	t.Parallel()
	dir, err := storage.At(t.Context(), t.TempDir())
	require.NoError(t, err)
	m := Manifest{Format: manifestFormat, Folds: true}
	add := func(dir storage.Store, files int) {
		for range files {
			f := File{Format: codec.NDJSON, From: m.Last() + 1, To: m.Last() + 10}
			f.Name = f.WantedName()
			m.Files = append(m.Files, f)
		}
		require.NoError(t, m.SaveEnd(dir))
	}
	for range 10 {
		add(dir, partThresholdBytes/300)
	}
	require.Len(t, m.Parts, 10)

	measured := &meter{Store: dir}
	m, err = m.Refresh(measured)
	require.NoError(t, err)
	add(measured, 1)
	require.Less(t, measured.bytes, partThresholdBytes/10, "a further file costs less than one of the ten parts")

	// Changing an old manifest entry replaces only the part file that contains it.
	earlier := m.Parts[3]
	changed := &m.Files[3*earlier.Files]
	changed.Erased = domain.Position(7)
	changed.Name = changed.WantedName()
	require.NoError(t, m.Save(dir))
	read, err := ReadManifest(dir)
	require.NoError(t, err)
	require.Equal(t, m.Files, read.Files)
	stored, err := m.TakeInventory(dir)
	require.NoError(t, err)
	require.Len(t, stored.Others, 11)
	require.Empty(t, stored.Leftovers())
	stored.Others[earlier.Name] = 1
	require.Equal(t, []string{earlier.Name}, stored.Leftovers())

	text, err := dir.ReadFile(ManifestName)
	require.NoError(t, err)
	require.Contains(t, string(text), multipartFormat)
	var members map[string]any
	require.NoError(t, json.Unmarshal(text, &members))
	require.ElementsMatch(t, []string{"format", "files", "erased", "parts"}, slices.Collect(maps.Keys(members)), "a run's state is not stored")
	require.NoError(t, os.WriteFile(dir.Path(m.Parts[0].Name), []byte("[]"), 0o600))
	_, err = ReadManifest(dir)
	require.ErrorContains(t, err, m.Parts[0].Name)
	require.NoError(t, dir.Remove(m.Parts[0].Name))
	_, err = ReadManifest(dir)
	require.ErrorContains(t, err, m.Parts[0].Name)
}
