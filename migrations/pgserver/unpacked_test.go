package pgserver

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUnpackedServerIsAdvised(t *testing.T) {
	clone := filepath.Join(t.TempDir(), "Ann's leat")
	programs := filepath.Join(clone, "bin/postgresql/bin")
	require.NoError(t, os.MkdirAll(programs, 0o755))
	require.NoError(t, os.Mkdir(filepath.Join(clone, "_try"), 0o755))
	t.Chdir(filepath.Join(clone, "_try"))
	require.ErrorContains(t, withUnpackedServer(&NotFoundError{}), "apt-get")

	require.NoError(t, os.WriteFile(filepath.Join(programs, "initdb"), nil, 0o755))
	err := withUnpackedServer(&NotFoundError{})
	require.ErrorAs(t, err, new(*NotFoundError))
	require.NotContains(t, err.Error(), "apt-get")
	_, advice, _ := strings.Cut(err.Error(), "run: ")
	found, err := exec.CommandContext(t.Context(), "bash", "-c", advice+"; command -v initdb").Output()
	require.NoError(t, err)
	require.Equal(t, filepath.Join(programs, "initdb")+"\n", string(found))
}
