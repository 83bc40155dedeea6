package rabbitmq_test

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	yaml "go.yaml.in/yaml/v4"

	"leat/api"
	"leat/commands/rabbitmq"
)

// The definitions have each feature that has an equivalent, and many that have none.
func TestConvert(t *testing.T) {
	t.Parallel()
	read := func(name string) []byte {
		text, err := os.ReadFile("testdata/" + name)
		require.NoError(t, err)
		return text
	}
	made, notes, err := rabbitmq.Convert(read("definitions.json"))
	require.NoError(t, err)
	text, err := api.Marshal(made)
	require.NoError(t, err)
	var got, want any
	require.NoError(t, yaml.Load(text, &got))
	require.NoError(t, yaml.Load(read("configuration.yml"), &want))
	require.Equal(t, want, got, "%s", text)
	require.Equal(t, strings.TrimSpace(string(read("notes.txt"))), strings.Join(notes, "\n"))

	for _, wrong := range []string{"", "[]", "{}", `{"queues":{}}`} {
		_, _, err := rabbitmq.Convert([]byte(wrong))
		require.Error(t, err)
	}
}
