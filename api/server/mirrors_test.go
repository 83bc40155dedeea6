package server

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMirrorPasswordInFile(t *testing.T) {
	const target = "nats://shop:LEAT_MIRROR_SHOP@a:4222/RATES"
	file := filepath.Join(t.TempDir(), "password")
	t.Setenv("LEAT_MIRROR_SHOP_FILE", file)
	_, err := resolveMirrorTarget(target)
	require.ErrorIs(t, err, os.ErrNotExist)
	for want, text := range map[string]string{"first": "first\n", "second one": "second one\r\n", "": "\n"} {
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
		address, err := resolveMirrorTarget(target)
		require.Equal(t, want, address.Password)
		require.Equal(t, want == "", err != nil)
	}
	t.Setenv("LEAT_MIRROR_SHOP", "in the variable")
	address, err := resolveMirrorTarget(target)
	require.NoError(t, err)
	require.Equal(t, "in the variable", address.Password)
}
