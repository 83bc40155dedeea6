package writer

import (
	"bytes"
	"io"
	"syscall"
	"testing"
	"testing/iotest"

	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
)

// failingStore has files whose download fails after some bytes.
type failingStore struct {
	storage.Store
	storage.File
	download io.Reader
}

func (s failingStore) Open(string, int64) (storage.File, error) { return s, nil }
func (s failingStore) Read(p []byte) (int, error)               { return s.download.Read(p) }
func (s failingStore) Close() error                             { return nil }

// If the storage fails in the middle of a line, the rest of the file may be the only copy of its events.
func TestFailedReadIsNoDamage(t *testing.T) {
	t.Parallel()
	var begun bytes.Buffer
	packer, err := zstd.NewWriter(&begun)
	require.NoError(t, err)
	_, err = io.WriteString(packer, `{"position":1}`+"\n"+`{"posi`)
	require.NoError(t, err)
	require.NoError(t, packer.Close())

	for _, failure := range []error{storage.ErrUnavailable, storage.ErrChanged, syscall.EIO} {
		dir := failingStore{download: io.MultiReader(bytes.NewReader(begun.Bytes()), iotest.ErrReader(failure))}
		_, err := isRedundantFile(t.Context(), &layout.Manifest{}, nil, dir, &layout.File{From: 1, To: 2, Format: codec.NDJSON})
		require.ErrorIs(t, err, failure)
	}
}
