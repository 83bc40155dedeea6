package dbtest

import (
	"flag"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyAPlainRunSkipsSlowTiers(t *testing.T) {
	t.Parallel()
	require.True(t, isTestOfLeat())
	for args, chosen := range map[string]bool{
		"": false, "-test.v": false, "-test.short": false, "-test.run=": false,
		"-test.run=TestA_Cost": true, "-test.skip=TestA": true, "-test.short=false": true,
	} {
		flags := flag.NewFlagSet("", flag.ContinueOnError)
		flags.String("test.run", "", "")
		flags.String("test.skip", "", "")
		flags.Bool("test.short", false, "")
		flags.Bool("test.v", false, "")
		require.NoError(t, flags.Parse(strings.Fields(args)))
		require.Equal(t, chosen, hasChosenTests(flags), args)
	}
}
