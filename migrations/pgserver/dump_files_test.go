package pgserver

import (
	"bytes"
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
	"github.com/stretchr/testify/require"
)

// Each file has two blocks, and is cut at every byte. A large object may end with anything, so only its compression shows a cut.
func TestDumpFilesCutAnywhere(t *testing.T) {
	t.Parallel()
	zstdWriter, err := zstd.NewWriter(nil, zstd.WithEncoderCRC(false), zstd.WithWindowSize(zstd.MinWindowSize))
	require.NoError(t, err)
	lz4Writer := lz4.NewWriter(nil)
	require.NoError(t, lz4Writer.Apply(lz4.ChecksumOption(false), lz4.BlockSizeOption(lz4.Block64Kb)))
	for extension, w := range map[string]interface {
		io.WriteCloser
		Reset(io.Writer)
		Flush() error
	}{".gz": gzip.NewWriter(nil), ".zst": zstdWriter, ".lz4": lz4Writer} {
		var packed bytes.Buffer
		w.Reset(&packed)
		for _, block := range []string{"first\n\n", "last\n\\.\n\n\n"} {
			_, err := io.WriteString(w, block)
			require.NoError(t, err)
			require.NoError(t, w.Flush())
		}
		require.NoError(t, w.Close())
		for name, shortest := range map[string]int{"4711.dat": 0, "blob_4711.dat": 1} {
			dir := t.TempDir()
			for size := shortest; size <= packed.Len(); size++ {
				require.NoError(t, os.WriteFile(filepath.Join(dir, name+extension), packed.Bytes()[:size], 0o600))
				err := checkDumpFiles(t.Context(), dir)
				require.Equal(t, size < packed.Len(), err != nil, "%s%s with %d of %d bytes: %v", name, extension, size, packed.Len(), err)
			}
		}
	}
}

func TestACrashOfPgRestoreBlamesTheDump(t *testing.T) {
	t.Parallel()
	s := &Server{bin: binaries{dir: t.TempDir()}}
	require.NoError(t, os.Symlink("/bin/sh", s.bin.path("pg_restore")))
	for signal, says := range map[string]string{"SEGV": "is damaged", "KILL": "to pg_restore: signal: killed"} {
		_, err := s.runPgRestore(t.Context(), "dump", nil, "-c", "ulimit -c 0; kill -"+signal+" $$")
		require.ErrorContains(t, err, says)
	}
}
