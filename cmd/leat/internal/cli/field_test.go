package cli

import (
	"maps"
	"slices"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
)

// runnable returns the commands that do more than list their subcommands.
func runnable(cmd *cobra.Command) (all []*cobra.Command) {
	if cmd.Runnable() && !cmd.HasSubCommands() || cmd.Name() == "log" {
		all = append(all, cmd)
	}
	for _, below := range cmd.Commands() {
		all = append(all, runnable(below)...)
	}
	return all
}

func TestEveryCommandDeclaresItsResult(t *testing.T) {
	t.Parallel()
	names := map[string]bool{}
	for _, cmd := range runnable(rootCommand(&cli{})) {
		names[canonicalCommandPath(cmd)] = true
	}
	require.Equal(t, slices.Sorted(maps.Keys(names)), slices.Sorted(maps.Keys(resultTypesByCommand)), "results.go lists every command")
	for name, declared := range resultTypesByCommand {
		for _, r := range declared {
			require.NotEmpty(t, fieldsOf(r.goType), name)
			if r.itemsField != "" {
				require.Contains(t, fieldsOf(r.goType), r.itemsField, name)
			}
		}
	}
}
