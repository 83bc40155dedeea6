package testenv

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The test runs itself in another process, which prints the environment that its tests get.
func TestOwnSettingsAreIgnored(t *testing.T) {
	if os.Getenv("LEAT_TEST_PRINT") != "" {
		t.Log("\n" + strings.Join(os.Environ(), "\n"))
		return
	}
	ignored := []string{"PGHOST=db", "PGPORT=9", "AWS_PROFILE=shop", "OTEL_SDK_DISABLED=true", "LEAT_URL=http://shop", "LEAT_CONTEXT_FILE=/contexts"}
	kept := []string{"LEAT_TEST_PRINT=1", "LEAT_POSTGRES_BIN=/bin", "LEAT_RELEASES=/releases", "TEST_SEED=7", "https_proxy=http://proxy"}
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	child.Env = append(append([]string{"no_proxy=intranet"}, ignored...), kept...)
	out, err := child.Output()
	require.NoError(t, err)
	environment := strings.Fields(string(out))
	require.Subset(t, environment, kept)
	require.Contains(t, environment, "NO_PROXY=intranet,"+localHosts)
	require.Contains(t, environment, "AWS_CONFIG_FILE="+os.DevNull)
	for _, entry := range ignored {
		require.NotContains(t, environment, entry)
	}
}
