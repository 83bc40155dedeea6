package safefile

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// .ci/systems/windows runs these tests under Wine too.

func TestScratchLeavesNoFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file, err := Scratch(dir, "leat-")
	require.NoError(t, err)
	_, err = file.WriteString("payload")
	require.NoError(t, err)
	read := make([]byte, 4)
	_, err = file.ReadAt(read, 3)
	require.NoError(t, err)
	require.Equal(t, "load", string(read))
	require.NoError(t, file.Close())
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Empty(t, entries)
}

// SyncDir would hide it if the system refused every directory.
func TestDirectoryCanBeSynced(t *testing.T) {
	t.Parallel()
	dir, err := openDirToSync(t.TempDir())
	require.NoError(t, err)
	defer dir.Close()
	require.NoError(t, dir.Sync())
}
